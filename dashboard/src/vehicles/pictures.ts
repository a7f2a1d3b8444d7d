// The kinds of vehicles as lines in a square of 24 units, for the lists and for the map.

import type { ICONS } from './descriptions';

type Kind = (typeof ICONS)[number];

const wheel = (x: number, y: number, radius: number) =>
  `M${x - radius} ${y}a${radius} ${radius} 0 1 0 ${2 * radius} 0 ${radius} ${radius} 0 1 0 ${-2 * radius} 0`;
const WHEELS = `${wheel(7, 17, 2)}${wheel(17, 17, 2)}M9 17h6`;

export const VEHICLE_PATHS: Record<Kind, string> = {
  car: `M5 17H2v-4l3-1 3-4h7l3 4 4 1v4h-3M5 12h13${WHEELS}`,
  van: `M5 17H2V6h14l6 6v5h-3M14 6v6h8${WHEELS}`,
  truck: `M5 17H2V5h12v12M14 9h5l3 4v4h-3${WHEELS}`,
  bus: `M5 17H2V6h18l2 6v5h-3M2 12h20M8 6v6M14 6v6${WHEELS}`,
  motorcycle: `M5 16l3-5h7l-3 5zM19 16L15 6h-3${wheel(5, 16, 3)}${wheel(19, 16, 3)}`,
  bicycle: `M6 15l3-6h7l-4 6zM7 7h3M18 15l-3-9h3${wheel(6, 15, 4)}${wheel(18, 15, 4)}`,
  tractor: `M5 11V4h7l2 7h7v4M11 17h5M18 11V7${wheel(7, 15, 4)}${wheel(18.5, 17, 2.5)}`,
  boat: 'M2 15h20l-3 5H5zM12 15V3l7 9h-7',
  person: `M5 21v-2a7 6 0 0 1 14 0v2${wheel(12, 6.5, 3.5)}`,
};

/** A vehicle without a known icon is drawn as a van. */
export const pictureOf = (icon = ''): Kind =>
  Object.hasOwn(VEHICLE_PATHS, icon) ? (icon as Kind) : 'van';
