import { expect, it, vi } from 'vitest';

import type { Device } from '../api/types';
import { Fleet, search } from './fleet';

const device = (name: string, motion: 'moving' | 'parked' = 'parked'): Device => ({
  device: name,
  region: 'hel',
  state: 'online',
  motion,
  since: 0,
  heard: 0,
  fences: [],
  odometer_m: 0,
  position: { ts: 1, lat: 60, lon: 25 },
});

it('vehicles are sorted as people count, and found by a part of their name', () => {
  const fleet = new Fleet();
  fleet.replace([
    device('Truck 10'),
    device('Truck 9', 'moving'),
    { ...device('van'), fences: ['d3'] },
  ]);
  const snapshot = fleet.snapshot.get();
  expect(snapshot.keys).toEqual(['Truck 9', 'Truck 10', 'van']);
  expect(search(snapshot, ' truck', null)).toEqual(['Truck 9', 'Truck 10']);
  expect(search(snapshot, '', 'moving')).toEqual(['Truck 9']);
  const depot = { type: 'Feature', id: 'd3', properties: { name: 'Depot 3' } } as never;
  expect(search(snapshot, 'depot', null, [depot])).toEqual(['van']);
  expect(snapshot.counts).toEqual({ moving: 1, parked: 2, offline: 0 });
});

it('many messages are drawn once', () => {
  vi.useFakeTimers();
  const fleet = new Fleet();
  fleet.replace([device('a')]);
  const drawn = vi.fn();
  fleet.snapshot.subscribe(drawn);
  for (let ts = 2; ts < 500; ts += 1)
    fleet.addPositions([{ device: 'a', region: 'hel', ts, lat: 60, lon: 25 }]);
  expect(drawn).not.toHaveBeenCalled();
  vi.runAllTimers();
  expect(drawn).toHaveBeenCalledOnce();
  vi.useRealTimers();
});

it('a device that the list lacks is gone', () => {
  const fleet = new Fleet();
  fleet.replace([device('a'), device('b')]);
  fleet.replace([device('b')]);
  expect(fleet.snapshot.get().keys).toEqual(['b']);
});

it('the map hears of changed vehicles only, and the counts stay right', () => {
  const fleet = new Fleet();
  fleet.replace([device('a'), device('b'), device('c', 'moving')]);
  const heard: string[][] = [];
  const end = fleet.follow((keys) => heard.push(keys));
  fleet.addPositions([{ device: 'b', region: 'hel', ts: 2, lat: 61, lon: 25 }]);
  fleet.addPositions([{ device: 'b', region: 'hel', ts: 1, lat: 62, lon: 25 }]);
  fleet.addAlerts([{ event_id: '1', type: 'deviceOffline', ts: 3, device: 'a', region: 'hel' }]);
  expect(heard).toEqual([['a', 'b', 'c'], ['b'], ['a']]);
  end();
  fleet.replace([device('a', 'moving'), device('b')]);
  expect(heard).toHaveLength(3);
  expect(fleet.snapshot.get().counts).toEqual({ moving: 1, parked: 1, offline: 0 });
});

it.each([
  ['Autobús', 'autobus'],
  ['Autobus', 'AUTOBÚS'],
  ['Autobu\u0301s', 'autobús'],
  ['Łódź', 'lodz'],
  ['Straße', 'strasse'],
  ['İzmir', 'izmir'],
  ['Ёлка', 'елка'],
])('%s is found by %s, in each field', (stored, typed) => {
  const fields = ['driver', 'group', 'name', 'plate'];
  const fleet = new Fleet();
  fleet.replace([...fields, stored, 'other'].map((name) => device(name)));
  fleet.describe(new Map(fields.map((field) => [field, { device: field, [field]: stored }])));
  expect(new Set(search(fleet.snapshot.get(), typed, null))).toEqual(new Set([...fields, stored]));
});
