import { validateStyleMin } from '@maplibre/maplibre-gl-style-spec';

import { NOTHING } from '@dashboard/map/style';

import { groundOf, sourcesOf } from './layers';

const STREETS = [
  undefined,
  { kind: 'server', url: 'https://tiles.example.com/{z}/{x}/{y}.png' },
  { kind: 'vector', url: 'pmtiles://https://example.com/map.pmtiles' },
  { kind: 'raster', url: 'pmtiles://https://example.com/map.pmtiles' },
] as const;

it('the layers are those of the specification, with each kind of streets', () => {
  for (const theme of ['light', 'dark'] as const) {
    for (const streets of STREETS) {
      const ground = groundOf(theme, { streets, font: 'file:///font.ttf' });
      const parts = sourcesOf(theme);
      const data = parts.map(({ id, source }) => [id, { ...source, data: NOTHING }]);
      const layers = [...ground.layers, ...parts.flatMap((part) => part.layers)];
      const sources = { ...ground.sources, ...Object.fromEntries(data) };
      expect(validateStyleMin({ ...ground, sources, layers })).toEqual([]);
      expect(ground.layers.some(({ id }) => id.startsWith('streets'))).toBe(Boolean(streets));
      expect(JSON.stringify(parts)).not.toMatch(/feature-state|\{icon\}|Bold|"heading"/);
      // MapLibre Native draws no text without a font, and no picture beside such a text.
      const both = layers.filter(
        ({ layout = {} }) => 'icon-image' in layout && 'text-field' in layout,
      );
      expect(both).toEqual([]);
    }
  }
});
