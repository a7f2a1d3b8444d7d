// The colours of the map. They have the contrast of the page's own colours in `styles.css`.

import type { Status } from '../fleet/vehicle';

export type Theme = 'light' | 'dark';

export interface Palette {
  sea: string;
  land: string;
  border: string;
  place: string;
  /** The names of vehicles. */
  name: string;
  halo: string;
  fence: string;
  chosen: string;
  alert: string;
  cluster: string;
  clusterText: string;
  status: Record<Status, string>;
  outline: string;
}

export const PALETTES: Record<Theme, Palette> = {
  light: {
    sea: '#cfe0ea',
    land: '#f5f4f0',
    border: '#b9b5aa',
    place: '#565d66',
    name: '#17202a',
    halo: '#f5f4f0',
    fence: '#6b5f9e',
    chosen: '#0b6a9c',
    alert: '#c0271d',
    cluster: '#22303f',
    clusterText: '#ffffff',
    status: { moving: '#0b7a55', parked: '#2c62b8', offline: '#6b7480' },
    outline: '#ffffff',
  },
  dark: {
    sea: '#101a24',
    land: '#1d252e',
    border: '#46525f',
    place: '#a9b4c0',
    name: '#f2f5f9',
    halo: '#1d252e',
    fence: '#a79fd0',
    chosen: '#5cc8f5',
    alert: '#ff6b5e',
    cluster: '#d9e2ec',
    clusterText: '#12161c',
    status: { moving: '#41cf9b', parked: '#7fb0ff', offline: '#96a1ad' },
    outline: '#12161c',
  },
};
