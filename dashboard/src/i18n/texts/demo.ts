// The texts of the demo.

export const en = {};

export const de: typeof en = {};

export const es: typeof en = {};

export const fr: typeof en = {};
