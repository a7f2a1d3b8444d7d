// The pictures of vehicles. Their shapes tell the states apart, without the colours. A small marker
// is an arrow while it moves, a square while parked, and a crossed ring while offline. A large one
// shows the kind of vehicle: in a disc, a square or a broken ring. A warning sign is critical.

import type { Map } from 'maplibre-gl';

import type { Status } from '../fleet/vehicle';
import { VEHICLE_PATHS } from '../vehicles/pictures';
import type { Palette } from './theme';

const SMALL_PX = 26;
const LARGE_PX = 36;
const HEADING_PX = 54;
/** Sharp on screens with two device pixels for each CSS pixel. */
const DENSITY = 2;
/** The map of a phone has little room, so its markers are smaller by this factor. */
const PHONE_SCALE = 0.8;

type Pen = CanvasRenderingContext2D;

function stroke(pen: Pen, path: string, color: string, width: number): void {
  pen.lineWidth = width;
  pen.strokeStyle = color;
  pen.stroke(new Path2D(path));
}

function fill(pen: Pen, path: string, color: string, outline: string): void {
  stroke(pen, path, outline, 4);
  pen.fillStyle = color;
  pen.fill(new Path2D(path));
}

// The origin of these paths is the middle of the picture.
const disc = (r: number) => `M${-r} 0A${r} ${r} 0 1 0 ${r} 0A${r} ${r} 0 1 0 ${-r} 0`;
const SMALL_SQUARE = 'M-4-7h8q3 0 3 3v8q0 3-3 3h-8q-3 0-3-3v-8q0-3 3-3';
const LARGE_SQUARE = 'M-8-14h16q6 0 6 6v16q0 6-6 6h-16q-6 0-6-6v-16q0-6 6-6';

function drawLarge(pen: Pen, status: Status, picture: string, palette: Palette): void {
  const [color, { outline }] = [palette.status[status], palette];
  const isOffline = status === 'offline';
  fill(pen, status === 'parked' ? LARGE_SQUARE : disc(15), isOffline ? outline : color, outline);
  if (isOffline) {
    pen.setLineDash([4, 4]);
    stroke(pen, disc(14), color, 2);
    pen.setLineDash([]);
  }
  pen.scale(0.85, 0.85);
  pen.translate(-12, -12);
  stroke(pen, picture, isOffline ? color : outline, 2);
}

function put(map: Map, name: string, sizePx: number, draw: (pen: Pen) => void): void {
  const canvas = document.createElement('canvas');
  canvas.width = canvas.height = sizePx * DENSITY;
  const pen = canvas.getContext('2d', { willReadFrequently: true });
  if (!pen) return;
  pen.scale(DENSITY, DENSITY);
  pen.translate(sizePx / 2, sizePx / 2);
  pen.lineJoin = pen.lineCap = 'round';
  draw(pen);
  const image = pen.getImageData(0, 0, canvas.width, canvas.height);
  const scale = matchMedia('(max-width: 760px)').matches ? PHONE_SCALE : 1;
  if (map.hasImage(name)) map.updateImage(name, image);
  else map.addImage(name, image, { pixelRatio: DENSITY / scale });
}

/** Adds the pictures to the map, or replaces them. `markers` chooses among their names. */
export function putIcons(map: Map, palette: Palette): void {
  const { status, outline, alert } = palette;
  put(map, 'moving', SMALL_PX, (pen) => fill(pen, 'M0-10 8 9 0 5-8 9z', status.moving, outline));
  put(map, 'moving-anywhere', SMALL_PX, (pen) => fill(pen, disc(7), status.moving, outline));
  put(map, 'parked', SMALL_PX, (pen) => {
    fill(pen, SMALL_SQUARE, status.parked, outline);
    stroke(pen, 'M-2 4v-8h2.5a2.3 2.3 0 0 1 0 4.6H-2', outline, 1.8);
  });
  put(map, 'offline', SMALL_PX, (pen) => {
    const crossed = `${disc(6.5)}M-4.5 4.5l9-9`;
    stroke(pen, crossed, outline, 6.5);
    stroke(pen, crossed, status.offline, 2.5);
  });
  put(map, 'heading', HEADING_PX, (pen) => fill(pen, 'M0-25 9-14H-9z', status.moving, outline));
  put(map, 'critical', LARGE_PX, (pen) => {
    fill(pen, disc(16), alert, outline);
    stroke(pen, 'M0-10 10 7h-20zM0-3v3M0 4v.01', outline, 2);
  });
  for (const one of Object.keys(status) as Status[]) {
    for (const [kind, picture] of Object.entries(VEHICLE_PATHS)) {
      put(map, `${one}-${kind}`, LARGE_PX, (pen) => drawLarge(pen, one, picture, palette));
    }
  }
}
