import { expect, it } from 'vitest';

import { type Key, TEXTS, preferredLanguage, translator } from './text';

const placeholders = (text: string) =>
  new Set([...text.matchAll(/\{(\w+)/g)].map((found) => found[1]));

it.each(Object.entries(TEXTS))('every text in %s has the values of the English one', (_, texts) => {
  for (const key of Object.keys(TEXTS.en) as Key[]) {
    expect([key, placeholders(texts[key])]).toEqual([key, placeholders(TEXTS.en[key])]);
  }
});

it('words follow the number, and numbers the language', () => {
  const [english, spanish] = [translator('en'), translator('es')];
  expect(english('fleet.count', { count: 1 })).toBe('1 vehicle');
  expect(english('fleet.count', { count: 12000 })).toBe('12,000 vehicles');
  expect(spanish('fleet.count', { count: 12000 })).toBe('12.000 vehículos');
  expect(translator('de')('fleet.count', { count: 0 })).toBe('0 Fahrzeuge');
  expect(translator('fr')('fleet.count', { count: 0 })).toBe('0 véhicule');
});

it('a value with braces or dollars stays as it is', () => {
  expect(translator('en')('alert.geofenceEnter', { device: '$& {fence}', fence: 'x' })).toBe(
    '$& {fence} entered x',
  );
});

it('the first known language of the browser is used', () => {
  expect(preferredLanguage(['fi-FI', 'es-MX', 'en'])).toBe('es');
  expect(preferredLanguage(['fi'])).toBe('en');
});
