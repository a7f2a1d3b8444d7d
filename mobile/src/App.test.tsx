// The screens against a real node, by HTTP and by MQTT over WebSocket.

import { configure, fireEvent, render, screen, waitFor } from '@testing-library/react-native';

import { queries } from '@dashboard/api/queries';

import { App } from './App';
import { account, restore } from './account';
import {
  PASSWORD,
  asAdmin,
  connectDevice,
  fetchOfPhone,
  node,
  report,
  unreachable,
} from './testing/node';
import { phone } from './testing/phone';

jest.mock('expo-secure-store', () => jest.requireActual('./testing/phone').secureStore);
jest.mock('expo-file-system', () => jest.requireActual('./testing/phone').fileSystem);
jest.mock('expo-localization', () => jest.requireActual('./testing/phone').localization);
jest.mock('@maplibre/maplibre-react-native', () => jest.requireActual('./testing/phone').mapLibre);
jest.mock(
  'react-native-safe-area-context',
  () => jest.requireActual('react-native-safe-area-context/jest/mock').default,
);
jest.mock('@expo/vector-icons/MaterialIcons', () => () => null);
jest.mock('expo-asset', () => ({
  useAssets: () => [[{ localUri: 'file:///font.ttf' }]],
}));

// The machine may be busy with other checks.
const PATIENCE_MS = 60_000;
jest.setTimeout(3 * PATIENCE_MS);
configure({ asyncUtilTimeout: PATIENCE_MS });

/** Starts the app as `index.ts` does. */
async function start(): Promise<void> {
  restore();
  await render(<App />);
}

const press = async (name: string | RegExp) =>
  fireEvent.press(await screen.findByRole('button', { name }));
const write = async (label: string, text: string) =>
  fireEvent.changeText(await screen.findByLabelText(label), text);

const see = (text: string | RegExp) => screen.findByText(text);
const miss = (text: string | RegExp) =>
  waitFor(() => expect(screen.queryAllByText(text).length).toBe(0));
const keychain = () => [...phone.keychain.values()].join();

async function signIn(user = 'dispatcher', password = PASSWORD): Promise<void> {
  await write('Server', node.http);
  await press('Continue');
  await write('User name', user);
  await write('Password', password);
  await press('Sign in');
}

// Their timers would keep Jest running.
queries.setMutationDefaults([], { gcTime: Infinity });

beforeEach(async () => {
  // The answers of a real node come at any time, and not within `act`.
  Object.assign(globalThis, { fetch: fetchOfPhone, IS_REACT_ACT_ENVIRONMENT: false });
  phone.keychain.clear();
  phone.languages = ['en-IE'];
  unreachable.clear();
  await start();
});

async function restart(): Promise<void> {
  await screen.unmount();
  await start();
}

it('a wrong address and a wrong password are explained', async () => {
  await write('Server', 'not an address');
  await press('Continue');
  await see(/^Write an address such as/);
  await write('Server', node.silent);
  await press('Continue');
  await see(/does not answer as a Meridian server/);
  await signIn('dispatcher', 'wrong');
  await see(/wrong.* password|password.* wrong/);
  expect(keychain()).toBe('');
});

it('the map has streets, fences and vehicles, and a vehicle has its days', async () => {
  await signIn();
  await see('Depot on the map');
  await see(/^© OpenStreetMap/);
  await waitFor(() => expect(phone.files.has('file:///cache/places.geojson')).toBe(true));
  await fireEvent.press(await see('Truck 7 on the map'));
  await see('No trip on that day.');
  await press('One day earlier');
  await see('Depot to Harbour');
  await see('A way on the map');
  await see('1.1 km');
  await see(/raised an alarm: door/);
  await miss('Truck 7 on the map');
  await press('One day later');
  await miss('A way on the map');
  expect(screen.queryByRole('alert')).toBeNull();
});

it('the list is searched by plate and by fence', async () => {
  await signIn();
  await press('Fleet');
  for (const text of ['abc123', 'harbour']) {
    await write('Find a vehicle or a fence', 'nothing');
    await see('0 vehicles');
    await write('Find a vehicle or a fence', text);
    await see('1 vehicle');
    await see('Truck 7 · ABC-123');
  }
});

it('an SOS arrives live, and stays on each screen until it is acknowledged', async () => {
  const open = async () => (await asAdmin<{ data: unknown[] }>('GET', 'alerts/critical')).data;
  await signIn();
  await press('Settings');
  await see('Live events: Live');
  await report('van-2', { alarm: 'sos' });
  await see(/^Critical/);
  await press('Map');
  await see('van-2 on the map, critical');
  await press('Alerts');
  await press(/van-2 raised an alarm/);
  unreachable.add(node.http).add(node.alias);
  await press('Acknowledge');
  await see('Network request failed');
  unreachable.clear();
  await waitFor(async () => expect(await open()).toHaveLength(1));
  await press('Acknowledge');
  await see('Acknowledged by dispatcher');
  expect(screen.queryByRole('link')).toBeNull();
  await waitFor(async () => expect(await open()).toHaveLength(0));
  await press('Reopen');
  await screen.findByRole('link');
});

it('a command is refused, answered, or withdrawn', async () => {
  const send = async (name: string) => {
    await write('Command', name);
    await write('Content', 'rear');
    await press('Send');
  };
  const device = await connectDevice('truck-7');
  try {
    await device.subscribeAsync('cmd/hel/truck-7/#', { qos: 1 });
    device.on('message', (_, payload) =>
      device.publish('gps/hel/truck-7/answer/lock', `${payload} is locked`, { qos: 1 }),
    );
    await signIn();
    await fireEvent.press(await see('Truck 7 on the map'));
    await press('Commands');
    await send('a/#');
    await see(/^The node has not confirmed the command/);
    await send('lock');
    await see('rear is locked');
  } finally {
    await device.endAsync();
  }
  await send('unlock');
  await press('Withdraw');
  await see(/^Withdrawn/);
});

it('a viewer changes nothing, and is signed out when its user is removed', async () => {
  await report('van-3', { alarm: 'door' });
  await signIn('viewer');
  await press('Alerts');
  await press(/van-3 raised an alarm/);
  await see(/^Warning/);
  expect(screen.queryByText('Acknowledge')).toBeNull();
  await press('Go to van-3');
  await press('Commands');
  await see('No command was sent to this vehicle.');
  expect(screen.queryByText('Send')).toBeNull();
  await asAdmin('DELETE', 'users/viewer');
  await see('Continue');
  expect(keychain()).not.toContain(PASSWORD);
});

it('the session outlasts a restart and the loss of an address, and ends at sign-out', async () => {
  await signIn();
  await see('Truck 7 on the map');
  const headers = { Authorization: `Bearer ${account.get()!.token}` };
  unreachable.add(node.http);
  await restart();
  await see('Truck 7 on the map');
  await press('Settings');
  await see(node.alias);
  await press('Sign out');
  await see('Continue');
  expect(keychain()).not.toContain(PASSWORD);
  expect((await fetch(`${node.alias}/api/v1/session`, { headers })).status).toBe(401);
});

it('a server that is gone can be left', async () => {
  await signIn();
  await press('Settings');
  unreachable.add(node.http).add(node.alias);
  await press('Sign out');
  await see(/you see the last known state/);
  await press('Use another server');
  await see('Continue');
  expect(keychain()).not.toContain(PASSWORD);
});

it('the app speaks the language of the phone, and knows the server of release 0.3', async () => {
  phone.languages = ['fi-FI', 'es-MX'];
  phone.keychain.set('meridian.account', JSON.stringify({ server: node.http }));
  await restart();
  await press('Continuar');
  await see('Contraseña');
});
