// The map of all pages: one WebGL canvas, whose sources the pages fill.
//
// fleet, fences, trail ─► **controller** ─► MapLibre. Data that come before the style has loaded
// wait here for it.

import type { Feature, FeatureCollection, Position } from 'geojson';
import {
  type GeoJSONSource,
  Map as MapLibre,
  NavigationControl,
  ScaleControl,
  setWorkerUrl,
} from 'maplibre-gl';
import workerUrl from 'maplibre-gl/dist/maplibre-gl-worker.mjs?worker&url';
import coarse from 'world-atlas/countries-50m.json?url';
import fine from 'world-atlas/countries-10m.json?url';

import type { Fence } from '../api/types';
import { idOf } from '../fences/draft';
import type { Fleet } from '../fleet/fleet';
import type { TrailPoint } from '../fleet/trail';
import type { Vehicle } from '../fleet/vehicle';
import { type Box, boxAround, isOnGlobe } from '../geo/geo';
import type { Units } from '../i18n/format';
import { towns, world } from './base';
import { putIcons } from './icons';
import { CRITICAL_MARKER, type Marker } from './markers';
import { shapesOf, trailShapes } from './shapes';
import { NOTHING, type StreetLayers, type Tiles, archiveOf, styleOf } from './style';
import { PALETTES, type Theme } from './theme';
import { addTileServer } from './tiles';
import { MovingVehicles } from './vehicles';

/** The fine coast is a megabyte, and only worth it near the ground. */
const ATLAS = { coarse, fine };
/** From this zoom on, the coarse coast looks wrong. */
const FINE_ZOOM = 5;
const PADDING_PX = 60;
/** How near a fit may come: closer, a single vehicle would have no surroundings. */
const FIT_ZOOM_MAX = 16;
const PICK_PX = 8;
/** The first layer above the streets. */
const ABOVE_STREETS = 'areas';

export interface MapTexts {
  map: string;
  zoomIn: string;
  zoomOut: string;
}

export interface Options {
  container: HTMLElement;
  theme: Theme;
  tiles: Tiles | null;
  texts: MapTexts;
  units: Units;
}

export type Picked = { vehicle: string } | { fence: string } | null;

const collection = (features: Feature[]): FeatureCollection => ({
  type: 'FeatureCollection',
  features,
});
const pointAt = (coordinates: Position, properties: Feature['properties']): Feature => ({
  type: 'Feature',
  properties,
  geometry: { type: 'Point', coordinates },
});

export class MapController {
  readonly map: MapLibre;
  private readonly data = new Map<string, FeatureCollection>();
  private readonly scale: ScaleControl;
  private isReady = false;
  private hiddenFence: string | null = null;
  private draft: Fence | null = null;
  private isFine = false;
  private chosenFence: string | null = null;
  private fences: Fence[] = [];
  private preview: Fence[] | null = null;
  private readonly vehicles: MovingVehicles;
  private vehicleOf: (key: string) => Vehicle | undefined = () => undefined;
  /** Whether a click belongs to the page that draws, and not to vehicles and fences. */
  isDrawing = false;
  /** Fulfilled when the map can be drawn on. */
  readonly ready: Promise<void>;
  private theme: Theme;
  private hasTiles = false;
  private streetLayers: StreetLayers | null = null;

  constructor({ container, theme, tiles, texts, units }: Options) {
    setWorkerUrl(workerUrl);
    this.theme = theme;
    const style = styleOf(theme, null);
    for (const [name, { type }] of Object.entries(style.sources)) {
      // Vehicles come as differences.
      if (type === 'geojson' && name !== 'vehicles') this.data.set(name, NOTHING);
    }
    this.map = new MapLibre({
      container,
      style,
      center: [10, 30],
      zoom: 1.6,
      attributionControl: false,
      dragRotate: false,
      pitchWithRotate: false,
      touchPitch: false,
      fadeDuration: 0,
      maxZoom: 20,
      locale: {
        'Map.Title': texts.map,
        'NavigationControl.ZoomIn': texts.zoomIn,
        'NavigationControl.ZoomOut': texts.zoomOut,
      },
    });
    this.map.touchZoomRotate.disableRotation();
    this.map.keyboard.disableRotation();
    this.scale = new ScaleControl({ unit: units });
    this.map.addControl(this.scale, 'bottom-right');
    this.map.addControl(new NavigationControl({ showCompass: false }), 'bottom-right');
    this.vehicles = this.movingVehicles();
    this.ready = this.map.once('load').then(() => {
      putIcons(this.map, PALETTES[theme]);
      this.isReady = true;
      for (const [source, data] of this.data) this.put(source, data);
      this.vehicles.start();
      this.setChosenFence(this.chosenFence);
      void this.loadBase();
    });
    this.addTiles(tiles);
    this.map.on('zoomend', () => {
      this.vehicles.zoomed();
      void this.refine();
    });
  }

  /** Adds the streets once. A map that starts while its node is down learns of them later. */
  addTiles(tiles: Tiles | null): void {
    if (!tiles || this.hasTiles) return;
    this.hasTiles = true;
    this.put('places', NOTHING);
    const archive = archiveOf(tiles.url);
    void this.ready.then(async () => {
      if (archive) {
        const streets = await import('./streets').catch((error: unknown) => {
          console.warn('Could not load the code for the streets: the node may be down.', error);
          this.hasTiles = false;
        });
        if (!streets) return;
        this.streetLayers = await streets.addStreetsFile(this.map, archive);
      } else {
        this.streetLayers = addTileServer(this.map, tiles.url);
      }
      this.drawStreets();
    });
  }

  private drawStreets(): void {
    for (const layer of this.streetLayers?.(this.theme) ?? []) {
      if (this.map.getLayer(layer.id)) this.map.removeLayer(layer.id);
      this.map.addLayer(layer, ABOVE_STREETS);
    }
  }

  private async loadBase(): Promise<void> {
    const names = this.hasTiles ? Promise.resolve(NOTHING) : towns();
    this.isFine = this.map.getZoom() >= FINE_ZOOM;
    await this.showWorld(this.isFine ? 'fine' : 'coarse');
    const places = await names;
    if (!this.hasTiles) this.put('places', places);
    await this.refine();
    // For programs that take pictures of the page.
    this.map.getContainer().parentElement?.setAttribute('data-ready', '');
  }

  private async refine(): Promise<void> {
    if (this.isFine || !this.isReady || this.map.getZoom() < FINE_ZOOM) return;
    this.isFine = true;
    await this.showWorld('fine');
  }

  private async showWorld(detail: 'coarse' | 'fine'): Promise<void> {
    try {
      const { land, borders } = await world(ATLAS[detail]);
      if (detail === 'coarse' && this.isFine) return;
      this.put('land', land);
      this.put('borders', borders);
    } catch {
      // The next change of the zoom tries again. Vehicles and fences do not need the coast.
      this.isFine = false;
    }
  }

  private put(source: string, data: FeatureCollection): void {
    this.data.set(source, data);
    if (!this.isReady) return;
    (this.map.getSource(source) as GeoJSONSource | undefined)?.setData(data);
    this.showLayers(source, data.features.length > 0);
  }

  /**
   * Shows or hides the layers of a source. While one with lines or areas is shown, each picture has
   * masks of the size of the map for its source, even for an empty one: most of the work, where
   * there is no graphics card.
   */
  private showLayers(source: string, areShown: boolean): void {
    const visibility = areShown ? 'visible' : 'none';
    for (const id of this.map.getLayersOrder()) {
      if (this.map.getLayer(id)?.source !== source) continue;
      if (this.map.getLayoutProperty(id, 'visibility') === visibility) continue;
      this.map.setLayoutProperty(id, 'visibility', visibility);
    }
  }

  setTheme(theme: Theme): void {
    this.theme = theme;
    this.drawStreets();
    void this.ready.then(() => {
      for (const layer of styleOf(theme, null).layers) {
        if (!this.map.getLayer(layer.id)) continue;
        for (const [name, value] of Object.entries(layer.paint ?? {})) {
          this.map.setPaintProperty(layer.id, name as never, value as never);
        }
      }
      putIcons(this.map, PALETTES[theme]);
    });
  }

  setUnits(units: Units): void {
    this.scale.setUnit(units);
  }

  /** Marks a vehicle, and no other one. */
  choose(vehicle: string | null): void {
    this.vehicles.choose(vehicle);
  }

  /** Shows these vehicles in red, above all others. */
  setCritical(vehicles: Iterable<string>): void {
    this.vehicles.setCritical(new Set(vehicles));
  }

  /** Shows a vehicle of the past or of a customer, until the returned function is called. */
  showSingle(at: Position, marker: Marker): () => void {
    this.put('single', collection([pointAt(at, { ...marker, name: '' })]));
    return () => this.put('single', NOTHING);
  }

  /** Hides the present vehicles, except critical ones, until the returned function is called. */
  hideVehicles(): () => void {
    const show = (areShown: boolean) =>
      void this.ready.then(() => this.showLayers('vehicles', areShown));
    show(false);
    return () => show(true);
  }

  /** Shows the vehicles of a fleet, and follows them until the returned function is called. */
  show(fleet: Fleet): () => void {
    this.vehicleOf = fleet.get;
    return fleet.follow((keys) => {
      this.vehicles.setFleetSize(fleet.size);
      this.vehicles.change(keys);
    });
  }

  private movingVehicles(): MovingVehicles {
    const source = () => this.map.getSource('vehicles') as GeoJSONSource;
    return new MovingVehicles({
      vehicleOf: (key) => this.vehicleOf(key),
      zoom: () => this.map.getZoom(),
      isDrawn: () => this.map.isSourceLoaded('vehicles'),
      send: (difference) => void source().updateData(difference),
      sendApart: (features) => this.put('apart', collection(features)),
    });
  }

  /** Leaves clicks to the drawing, and hides the stored fence that it shows. */
  beginDrawing(fence: string | null): void {
    this.isDrawing = true;
    this.hiddenFence = fence;
    this.setFences(this.fences);
  }

  /** Shows the width of a corridor while its line is drawn. */
  setDraft(fence: Fence | null): void {
    this.draft = fence?.geometry.type === 'LineString' ? fence : null;
    this.setFences(this.fences);
  }

  endDrawing(): void {
    this.isDrawing = false;
    this.hiddenFence = null;
    this.draft = null;
    this.setFences(this.fences);
    this.setMistakes([]);
  }

  /** Shows other fences in place of the stored ones; null ends this. */
  setPreview(fences: Fence[] | null): void {
    this.preview = fences;
    this.setFences(this.fences);
  }

  setFences(fences: Fence[]): void {
    this.fences = fences;
    const others = (this.preview ?? fences).filter((fence) => idOf(fence) !== this.hiddenFence);
    const shown = this.draft ? [...others, this.draft] : others;
    const { areas, corridors, labels } = shapesOf(shown);
    this.put('areas', areas);
    this.put('corridors', corridors);
    this.put('fenceNames', labels);
    this.setChosenFence(this.chosenFence);
  }

  setChosenFence(id: string | null): void {
    if (this.isReady) {
      for (const source of ['areas', 'corridors']) {
        // MapLibre fails if a state is removed and set again before the next picture.
        if (this.chosenFence) {
          this.map.setFeatureState({ source, id: this.chosenFence }, { chosen: false });
        }
        if (id) this.map.setFeatureState({ source, id }, { chosen: true });
      }
    }
    this.chosenFence = id;
  }

  /** The way of a vehicle, with a time at some of its points. */
  setTrail(points: TrailPoint[]): void {
    for (const [source, data] of Object.entries(trailShapes(points))) this.put(source, data);
  }

  setMistakes(positions: Position[]): void {
    const box = boxAround(positions);
    const isShown = box !== null && isOnGlobe(box);
    this.mark(isShown ? positions : []);
    if (isShown) this.reveal(box);
  }

  /** Marks the place of an event, and goes there. */
  showPlace(at: Position | null, minZoom = 0): void {
    this.mark(at ? [at] : []);
    if (at) this.goTo(at, minZoom);
  }

  /** Draws rings around positions. */
  private mark(positions: Position[]): void {
    this.put('marks', collection(positions.map((at) => pointAt(at, {}))));
  }

  /** What is at a pixel: a vehicle before a fence. A click on a cluster comes nearer. */
  async pick(at: { x: number; y: number }): Promise<Picked> {
    const near: [[number, number], [number, number]] = [
      [at.x - PICK_PX, at.y - PICK_PX],
      [at.x + PICK_PX, at.y + PICK_PX],
    ];
    const found = this.map.queryRenderedFeatures(near, {
      layers: ['apart', 'vehicles', 'small-vehicles', 'clusters'],
    });
    const vehicle =
      found.find(({ properties }) => properties['icon'] === CRITICAL_MARKER.icon) ?? found[0];
    const cluster = vehicle?.properties['cluster_id'] as number | undefined;
    if (vehicle && cluster !== undefined) {
      const source = this.map.getSource('vehicles') as GeoJSONSource;
      const zoom = await source.getClusterExpansionZoom(cluster);
      const { coordinates } = vehicle.geometry as GeoJSON.Point;
      this.map.easeTo({ center: coordinates as [number, number], zoom: zoom + 0.2 });
      return null;
    }
    if (vehicle) return { vehicle: String(vehicle.properties['key']) };
    const layers = ['areas', 'corridors'];
    const [fence] = this.map.queryRenderedFeatures([at.x, at.y], { layers });
    return fence ? { fence: String(fence.properties['id']) } : null;
  }

  fit(box: Box | null): void {
    if (!box) return;
    const duration = motionMs(600);
    // The map may have been hidden until now.
    this.map.resize();
    const padding = Math.min(PADDING_PX, this.map.getContainer().clientHeight / 8);
    this.map.fitBounds(box, { padding, maxZoom: FIT_ZOOM_MAX, duration });
  }

  /** Moves only if a box is not on the screen, or too small to see on it. */
  reveal(box: Box | null, leastPx = 0): void {
    if (!box) return;
    const bounds = this.map.getBounds();
    const isInside = bounds.contains([box[0], box[1]]) && bounds.contains([box[2], box[3]]);
    const [a, b] = [this.map.project([box[0], box[1]]), this.map.project([box[2], box[3]])];
    if (!isInside || a.dist(b) < leastPx) this.fit(box);
  }

  /** Moves to a position, and comes nearer if the map shows a large area. */
  goTo(at: Position, minZoom = 0): void {
    const zoom = Math.max(this.map.getZoom(), minZoom);
    this.map.easeTo({ center: at as [number, number], zoom, duration: motionMs(600) });
  }

  /** Moves only if a position has left the screen. */
  keepInView(at: Position | undefined): void {
    if (at && !this.map.getBounds().contains(at as [number, number])) this.goTo(at);
  }

  /** The visible part. Its longitudes go on beyond 180°, as the map does. */
  box(): Box {
    const bounds = this.map.getBounds();
    return [bounds.getWest(), bounds.getSouth(), bounds.getEast(), bounds.getNorth()];
  }

  remove(): void {
    this.vehicles.stop();
    this.map.remove();
  }
}

/** Null if the browser cannot draw a map. */
export function createMap(options: Options): MapController | null {
  try {
    return new MapController(options);
  } catch (problem) {
    console.warn('The map cannot be drawn:', problem);
    return null;
  }
}

/** No animation if the settings of the system ask for none. */
const motionMs = (ms: number) => (matchMedia('(prefers-reduced-motion: reduce)').matches ? 0 : ms);
