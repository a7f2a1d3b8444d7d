import { readFileSync } from 'node:fs';

import { expect, it } from 'vitest';

import { PALETTES, type Theme } from './map/theme';

const TEXT_MIN = 4.5;
const MARK_MIN = 3;

/** What stands on what, by the names of `styles/colours.css`. */
const TEXTS: Record<string, string[]> = {
  text: ['page', 'panel', 'raised', 'accent-soft'],
  quiet: ['page', 'panel', 'raised', 'accent-soft', 'bad-soft', 'risk-soft'],
  accent: ['page', 'panel', 'raised', 'accent-soft'],
  'on-accent': ['accent'],
  moving: ['panel'],
  bad: ['page', 'panel', 'raised', 'bad-soft'],
  risk: ['risk-soft'],
  panel: ['bad'],
};
const MARKS: Record<string, string[]> = {
  accent: ['page', 'panel', 'raised'],
  edge: ['panel'],
  moving: ['panel', 'raised', 'accent-soft'],
  parked: ['panel', 'raised', 'accent-soft'],
  offline: ['panel', 'raised', 'accent-soft'],
};

/** The colours of a theme. The dark one overrides those of the light one. */
function colours(theme: Theme): Record<string, string> {
  const css = readFileSync(`${import.meta.dirname}/styles/colours.css`, 'utf8');
  const blocks = [...css.matchAll(/^:root(\[data-theme='dark'\])? \{(.*?)^\}/gms)];
  const used = blocks.filter(([, isDark]) => !isDark || theme === 'dark');
  const pairs = used.flatMap(([, , text]) => [...text!.matchAll(/--([\w-]+): (#\w{6});/g)]);
  return Object.fromEntries(pairs.map(([, name, value]) => [name, value]));
}

/** WCAG 2.2, relative luminance. */
function luminance(colour: string): number {
  const [red, green, blue] = [1, 3, 5].map((at) => {
    const part = parseInt(colour.slice(at, at + 2), 16) / 255;
    return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
  }) as [number, number, number];
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

function contrast(a: string, b: string): number {
  const [dark, light] = [luminance(a), luminance(b)].sort((x, y) => x - y) as [number, number];
  return (light + 0.05) / (dark + 0.05);
}

/** The pairs with too little contrast. */
function weak(pairs: Record<string, string[]>, known: Record<string, string>, min: number) {
  return Object.entries(pairs).flatMap(([front, backs]) =>
    backs.flatMap((back) => {
      const found = contrast(known[front]!, known[back]!);
      return found < min ? [`${front} on ${back}: ${found.toFixed(2)}`] : [];
    }),
  );
}

it.each(['light', 'dark'] as const)('%s: texts and marks stand out', (theme) => {
  const known = colours(theme);
  expect([...weak(TEXTS, known, TEXT_MIN), ...weak(MARKS, known, MARK_MIN)]).toEqual([]);
  const { status, ...map } = PALETTES[theme];
  const texts = { place: ['halo'], fence: ['halo'], clusterText: ['cluster'], chosen: ['halo'] };
  const marks = { moving: ['land', 'sea'], parked: ['land', 'sea'], offline: ['land', 'sea'] };
  const alerts = { alert: ['land', 'sea'], fence: ['land', 'sea'], chosen: ['land', 'sea'] };
  const drawn = { ...map, ...status };
  expect([
    ...weak(texts, drawn, TEXT_MIN),
    ...weak({ ...marks, ...alerts }, drawn, MARK_MIN),
  ]).toEqual([]);
});
