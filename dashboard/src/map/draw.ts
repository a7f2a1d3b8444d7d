// Draws and edits one fence on the map.
//
// pointer ─► terra-draw ─► **draw** ─► draft. Circles are polygons while they are drawn; the draft
// has their centre and radius.

import type { Geometry, Polygon, Position } from 'geojson';
import type { Map } from 'maplibre-gl';
import {
  TerraDraw,
  TerraDrawCircleMode,
  TerraDrawLineStringMode,
  TerraDrawModeUndoRedo,
  TerraDrawPolygonMode,
  TerraDrawRectangleMode,
  TerraDrawSelectMode,
  TerraDrawUndoRedoKeyboardShortcuts,
} from 'terra-draw';
import { TerraDrawMapLibreGLAdapter } from 'terra-draw-maplibre-gl-adapter';

import type { Shape } from '../fences/draft';
import { circleRing, distanceM } from '../geo/geo';
import { wrap } from './antimeridian';
import { PALETTES, type Theme } from './theme';

const MODES = {
  polygon: 'polygon',
  rectangle: 'rectangle',
  circle: 'circle',
  corridor: 'linestring',
} as const;
type Drawn = keyof typeof MODES;
/** Decimals of a degree that terra-draw accepts: about a centimetre. */
const DECIMALS = 7;

export interface Change {
  geometry: Geometry;
  /** Of a circle. */
  radiusM?: number;
}

/** The centre and the radius of a circle that is a polygon. */
export function circleOf({ coordinates }: Polygon): Required<Change> {
  const ring = coordinates[0]!.slice(0, -1);
  const [west, east] = [
    Math.min(...ring.map(([lon]) => lon!)),
    Math.max(...ring.map(([lon]) => lon!)),
  ];
  const [south, north] = [
    Math.min(...ring.map(([, lat]) => lat!)),
    Math.max(...ring.map(([, lat]) => lat!)),
  ];
  const center = [(west + east) / 2, (south + north) / 2];
  const radiusM = Math.round(distanceM(center, [east, center[1]!]));
  return { geometry: { type: 'Point', coordinates: center }, radiusM };
}

export class Drawing {
  private readonly draw: TerraDraw;
  private shape: Drawn = 'polygon';
  /** Set while the page itself changes the drawing. */
  private isSilent = false;

  constructor(map: Map, theme: Theme, onChange: (change: Change, isFinished: boolean) => void) {
    this.draw = new TerraDraw({
      adapter: new TerraDrawMapLibreGLAdapter({ map, coordinatePrecision: DECIMALS }),
      modes: modes(PALETTES[theme]),
      undoRedo: {
        modeLevel: new TerraDrawModeUndoRedo(),
        keyboardShortcuts: new TerraDrawUndoRedoKeyboardShortcuts(),
      },
    });
    this.draw.start();
    const report = (id: string | number, isFinished: boolean) => {
      const drawn = this.draw.getSnapshotFeature(id);
      if (!drawn || drawn.properties['mode'] !== MODES[this.shape]) return;
      const change: Change =
        this.shape === 'circle'
          ? circleOf(drawn.geometry as Polygon)
          : { geometry: drawn.geometry };
      onChange({ ...change, geometry: wrap(change.geometry) }, isFinished);
    };
    this.draw.on('change', (ids, type) => {
      if (!this.isSilent && type === 'update' && this.draw.getMode() === 'select') {
        for (const id of ids) report(id, false);
      }
    });
    this.draw.on('finish', (id, { action }) => {
      report(id, true);
      // The new fence can be corrected at once.
      if (action === 'draw') setTimeout(() => this.select(id));
    });
  }

  private select(id: string | number): void {
    if (!this.draw.enabled || !this.draw.hasFeature(id)) return;
    if (this.shape === 'rectangle') {
      // From now on, each corner moves by itself.
      this.edit('polygon', this.draw.getSnapshotFeature(id)!.geometry, 0);
      return;
    }
    this.draw.setMode('select');
    this.draw.selectFeature(id);
  }

  /** Lets the user draw a new shape. */
  begin(shape: Drawn): void {
    this.quietly(() => this.draw.clear());
    this.shape = shape;
    this.draw.setMode(MODES[shape]);
  }

  /** Shows a geometry with handles for its corners. */
  edit(drawn: Shape, geometry: Geometry, radiusM: number): void {
    if (drawn === 'other') return;
    const shape = drawn === 'rectangle' ? 'polygon' : drawn;
    this.shape = shape;
    const round = ([lon, lat]: Position) => [
      Number(lon!.toFixed(DECIMALS)),
      Number(lat!.toFixed(DECIMALS)),
    ];
    const shown =
      geometry.type === 'Point'
        ? {
            type: 'Polygon' as const,
            coordinates: [circleRing(geometry.coordinates, Math.max(radiusM, 1)).map(round)],
          }
        : geometry.type === 'Polygon'
          ? { ...geometry, coordinates: [geometry.coordinates[0]!.map(round)] }
          : geometry.type === 'LineString'
            ? { ...geometry, coordinates: geometry.coordinates.map(round) }
            : null;
    if (!shown) return;
    this.quietly(() => {
      this.draw.setMode('select');
      this.draw.clear();
      const mode = MODES[shape];
      const properties = { mode, ...(shape === 'circle' && { radiusKilometers: radiusM / 1000 }) };
      const id = this.draw.getFeatureId();
      const [added] = this.draw.addFeatures([{ type: 'Feature', id, properties, geometry: shown }]);
      if (added?.valid) this.draw.selectFeature(id);
    });
  }

  private quietly(change: () => void): void {
    this.isSilent = true;
    try {
      change();
    } finally {
      this.isSilent = false;
    }
  }

  stop(): void {
    if (this.draw.enabled) this.draw.stop();
  }
}

function modes({ chosen, outline }: (typeof PALETTES)[Theme]) {
  const color = chosen as `#${string}`;
  const edge = outline as `#${string}`;
  const area = { fillColor: color, fillOpacity: 0.16, outlineColor: color, outlineWidth: 2.5 };
  const corners = { draggable: true, deletable: true, midpoints: true };
  const feature = { draggable: true, coordinates: corners };
  // By default, Escape deletes all corners so far.
  const keyEvents = { cancel: null, finish: 'Enter' };
  return [
    new TerraDrawPolygonMode({
      keyEvents,
      styles: { ...area, closingPointColor: color, closingPointOutlineColor: edge },
    }),
    new TerraDrawRectangleMode({ styles: area, drawInteraction: 'click-move-or-drag' }),
    new TerraDrawCircleMode({ styles: area, drawInteraction: 'click-move-or-drag' }),
    new TerraDrawLineStringMode({
      keyEvents,
      styles: { lineStringColor: color, lineStringWidth: 3 },
    }),
    new TerraDrawSelectMode({
      allowManualDeselection: false,
      flags: {
        polygon: { feature },
        linestring: { feature },
        circle: { feature: { draggable: true, coordinates: { resizable: 'center-fixed' } } },
      },
      styles: {
        selectedPolygonColor: color,
        selectedPolygonFillOpacity: 0.16,
        selectedPolygonOutlineColor: color,
        selectedPolygonOutlineWidth: 2.5,
        selectedLineStringColor: color,
        selectedLineStringWidth: 3,
        selectionPointColor: color,
        selectionPointWidth: 7,
        selectionPointOutlineColor: edge,
        selectionPointOutlineWidth: 2,
        midPointColor: edge,
        midPointWidth: 4,
        midPointOutlineColor: color,
        midPointOutlineWidth: 2,
      },
    }),
  ];
}
