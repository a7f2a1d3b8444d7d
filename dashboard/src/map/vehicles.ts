// The vehicles on the map. MapLibre gets only those whose picture changes, and not before it has
// drawn the last ones and rested. Each difference makes it group the whole fleet again and draw the
// map several times, so the page stays smooth only if they are rare.
//
// fleet ─► keys of changed vehicles ─► **vehicles** ─► differences of a source of MapLibre

import type { Feature } from 'geojson';

import { type Vehicle, labelOf, statusOf } from '../fleet/vehicle';
import { CRITICAL_MARKER, type Marker, largeMarker, smallMarker } from './markers';

/** A part of a map may take this long to be drawn before the next difference is sent anyway. */
const DRAWING_MAX_MS = 2000;
/** After a drawing comes a pause that is longer by this factor, for everything else on the page. */
const PAUSE_FACTOR = 3;
const PAUSE_MAX_MS = 2000;
/** Until a vehicle of this speed has crossed a pixel, a new picture would look like the last. */
const FAST_MPS = 30;
/** New vehicles and states are shown after this time, even if no movement can be seen. */
const STILL_MAX_MS = 1000;
/** A movement below this distance is left out. */
const STEP_PX = 0.5;
/** A larger fleet has small markers: large ones would cover the map, and cost more to draw. */
const LARGE_MARKERS_MAX = 200;
const WORLD_PX = 512;
const EQUATOR_M = 40_075_017;

export interface Difference {
  remove: string[];
  /** New vehicles, and new pictures of known ones. */
  add: Feature[];
}

export interface Target {
  vehicleOf: (key: string) => Vehicle | undefined;
  zoom: () => number;
  /** Whether everything that was sent is on the screen. */
  isDrawn: () => boolean;
  send: (difference: Difference) => void;
  /** Draws the chosen vehicle and the critical ones apart, so that no cluster hides them. */
  sendApart: (features: Feature[]) => void;
}

interface Look {
  name: string;
  lon: number;
  lat: number;
  marker: Marker;
}

function lookOf(vehicle: Vehicle, markerOf: typeof largeMarker): Look {
  const { fix, courseDeg, description } = vehicle;
  const marker = markerOf(statusOf(vehicle), courseDeg, description?.icon);
  return { name: labelOf(vehicle), lon: fix.lon, lat: fix.lat, marker };
}

const featureOf = ({ key }: Vehicle, { name, lon, lat, marker }: Look): Feature => ({
  type: 'Feature',
  properties: { key, name, ...marker },
  geometry: { type: 'Point', coordinates: [lon, lat] },
});

export class MovingVehicles {
  private readonly waiting = new Set<string>();
  /** Vehicles whose last movement was too small to see. It counts after a change of the zoom. */
  private readonly unseen = new Set<string>();
  private readonly drawn = new Map<string, Look>();
  private chosen: string | null = null;
  private isApartOld = false;
  private critical: ReadonlySet<string> = new Set();
  private markerOf = largeMarker;
  private isActive = false;
  private isPlanned = false;
  private sentAt: number | null = null;
  private restUntil = 0;
  /** Whether the user has caused the next difference, and looks at the map for it. */
  private isAwaited = false;

  constructor(
    private readonly target: Target,
    // Browsers refuse to call the function itself as a method of this object.
    private readonly nextFrame: (task: (now: number) => void) => void = (task) => {
      requestAnimationFrame(task);
    },
  ) {}

  start(): void {
    this.isActive = true;
    this.plan();
  }

  stop(): void {
    this.isActive = false;
  }

  change(keys: Iterable<string>): void {
    for (const key of keys) {
      this.waiting.add(key);
      if (key === this.chosen) this.isApartOld = true;
    }
    this.plan();
  }

  choose(key: string | null): void {
    const both = [this.chosen, key].filter((one) => one !== null);
    this.chosen = key;
    this.isApartOld = true;
    this.isAwaited = true;
    this.change(both);
  }

  /** Takes the vehicles that have an open critical alert. */
  setCritical(keys: ReadonlySet<string>): void {
    const both = [...this.critical, ...keys];
    this.critical = keys;
    this.isApartOld = true;
    this.isAwaited = true;
    this.change(both);
  }

  setFleetSize(size: number): void {
    const markerOf = size > LARGE_MARKERS_MAX ? smallMarker : largeMarker;
    if (markerOf === this.markerOf) return;
    this.markerOf = markerOf;
    this.change(this.drawn.keys());
  }

  zoomed(): void {
    const keys = [...this.unseen];
    this.unseen.clear();
    this.isAwaited = true;
    this.change(keys);
  }

  private plan(): void {
    if (!this.isActive || this.isPlanned) return;
    this.isPlanned = true;
    this.nextFrame(this.frame);
  }

  private readonly frame = (now: number): void => {
    this.isPlanned = false;
    if (!this.isActive) return;
    if (this.isApartOld) this.drawApart();
    if (this.isDrawing(now)) return this.plan();
    if (!this.waiting.size) return;
    if (now < this.restUntil && !this.isAwaited) return this.plan();
    this.isAwaited = false;
    // Many vehicles may be critical, so they move at the pace of the fleet.
    const hasCritical = [...this.critical].some((key) => this.waiting.has(key));
    if (hasCritical) this.drawApart();
    const difference = this.difference();
    if (difference.add.length || difference.remove.length) this.target.send(difference);
    else if (!hasCritical) return;
    this.sentAt = now;
    this.plan();
  };

  private isDrawing(now: number): boolean {
    if (this.sentAt === null) return false;
    const took = now - this.sentAt;
    if (!this.target.isDrawn() && took < DRAWING_MAX_MS) return true;
    const pause = Math.min(PAUSE_FACTOR * took, PAUSE_MAX_MS);
    this.restUntil = now + Math.max(pause, this.stillMs());
    this.sentAt = null;
    return false;
  }

  /** How long the map looks the same while its vehicles move. */
  private stillMs(): number {
    const pixelM = EQUATOR_M / (WORLD_PX * 2 ** this.target.zoom());
    return Math.min((1000 * pixelM) / FAST_MPS, STILL_MAX_MS);
  }

  private drawApart(): void {
    this.isApartOld = false;
    const keys = new Set(this.critical);
    if (this.chosen !== null) keys.add(this.chosen);
    const features = [...keys].flatMap((key) => {
      const vehicle = this.target.vehicleOf(key);
      const markerOf = this.critical.has(key) ? () => CRITICAL_MARKER : largeMarker;
      return vehicle ? [featureOf(vehicle, lookOf(vehicle, markerOf))] : [];
    });
    this.target.sendApart(features);
  }

  private difference(): Difference {
    const difference: Difference = { remove: [], add: [] };
    const stepDeg = (STEP_PX * 360) / (WORLD_PX * 2 ** this.target.zoom());
    for (const key of this.waiting) {
      const isApart = key === this.chosen || this.critical.has(key);
      const vehicle = isApart ? undefined : this.target.vehicleOf(key);
      const before = this.drawn.get(key);
      if (!vehicle) {
        if (this.drawn.delete(key)) difference.remove.push(key);
        continue;
      }
      const look = lookOf(vehicle, this.markerOf);
      if (before && isSame(before, look, stepDeg)) {
        this.unseen.add(key);
        continue;
      }
      this.drawn.set(key, look);
      difference.add.push(featureOf(vehicle, look));
    }
    this.waiting.clear();
    return difference;
  }
}

/** Whether two looks are the same picture, where `stepDeg` of longitude cannot be seen. */
function isSame(a: Look, b: Look, stepDeg: number): boolean {
  // The map shows a degree of latitude larger, the farther it is from the equator.
  const stepLat = stepDeg * Math.cos((b.lat * Math.PI) / 180);
  const isNear = Math.abs(a.lon - b.lon) <= stepDeg && Math.abs(a.lat - b.lat) <= stepLat;
  return (
    isNear &&
    a.name === b.name &&
    a.marker.icon === b.marker.icon &&
    a.marker.course === b.marker.course
  );
}
