import { describe, expect, it } from 'vitest';

import type { Alert, Config, Device } from '../api/types';
import { fromDevice, keyFormOf, keyOf, statusOf, withAlert, withPosition } from './vehicle';

const DEVICE: Device = {
  device: 'truck-7',
  region: 'hel',
  state: 'online',
  motion: 'parked',
  since: 1000,
  heard: 2000,
  fences: ['yard'],
  odometer_m: 5,
  position: { ts: 2000, lat: 60, lon: 25 },
};
const truck = fromDevice(DEVICE, 'names');

const alert = (type: string, more: Partial<Alert> = {}): Alert => ({
  event_id: 'hel-1',
  type,
  ts: 9000,
  device: 'truck-7',
  region: 'hel',
  ...more,
});

describe('the status', () => {
  it('is offline before it is anything else', () => {
    expect(statusOf(truck)).toBe('parked');
    expect(statusOf(fromDevice({ ...DEVICE, motion: 'moving' }, 'names'))).toBe('moving');
    for (const state of ['offline', 'inactive'] as const) {
      expect(statusOf(fromDevice({ ...DEVICE, motion: 'moving', state }, 'names'))).toBe('offline');
    }
  });

  it('follows the alerts', () => {
    expect(statusOf(withAlert(truck, alert('deviceMoving')))).toBe('moving');
    expect(statusOf(withAlert(truck, alert('deviceOffline')))).toBe('offline');
    const stopped = withAlert(truck, alert('deviceStopped', { dwell_ms: 300 }));
    expect([statusOf(stopped), stopped.since]).toEqual(['parked', 8700]);
  });
});

describe('a position', () => {
  const position = { device: 'truck-7', region: 'hel', ts: 3000, lat: 60.1, lon: 25 };

  it('moves the vehicle, and gives the direction of travel', () => {
    const moved = withPosition(position, 'names', truck);
    expect(moved.fix.lat).toBe(60.1);
    expect(moved.courseDeg).toBeCloseTo(0);
    expect(moved.fences).toEqual(['yard']);
  });

  it('changes nothing if it is old or late', () => {
    expect(withPosition({ ...position, ts: 1500 }, 'names', truck)).toBe(truck);
    expect(withPosition({ ...position, late: true }, 'names', truck)).toBe(truck);
  });

  it('does not bring a vehicle back online if it was stored before', () => {
    const offline = withAlert(truck, alert('deviceOffline'));
    expect(statusOf(withPosition({ ...position, isStored: true }, 'names', offline))).toBe(
      'offline',
    );
    expect(withPosition(position, 'names', offline).isOnline).toBe(true);
  });

  it('survives an older answer of the list of devices', () => {
    const moved = withPosition(position, 'names', truck);
    expect(fromDevice(DEVICE, 'names', moved).fix.lat).toBe(60.1);
  });

  it('belongs to another vehicle in another region, if regions separate names', () => {
    expect(withPosition(position, 'regions').key).toBe('hel/truck-7');
    expect(withPosition(position, 'names').key).toBe('truck-7');
  });
});

it('entering and leaving fences changes the list of fences once', () => {
  const enter = alert('geofenceEnter', { fence: { id: 'depot' } });
  const inside = withAlert(withAlert(truck, enter), enter);
  expect(inside.fences).toEqual(['depot', 'yard']);
  expect(withAlert(inside, alert('geofenceExit', { fence: { id: 'depot' } })).fences).toEqual([
    'yard',
  ]);
});

it('equal names of two tenants are two vehicles, and one in all regions of its tenant', () => {
  const keys = (device_scope: string, tenant: string | null, regions: string[] | null) => {
    const config = { geo: { device_scope }, dashboard: { tenants: true } } as Config;
    const form = keyFormOf(config, { user: 'ann', role: 'viewer', tenant, regions });
    return ['acme:hel', 'south'].map((region) => keyOf({ device: 'bus', region }, form));
  };
  expect(keys('cluster', null, null)).toEqual(['acme:hel/bus', 'bus']);
  expect(keys('region', 'acme', ['acme', 'acme:hel', 'acme:tku'])[0]).toBe('bus');
  expect(keys('region', 'acme', ['acme:hel', 'south'])).toEqual(['acme:hel/bus', 'south/bus']);
});
