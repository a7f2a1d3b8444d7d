import {
  act,
  cleanup,
  configure,
  fireEvent,
  render,
  screen,
  waitFor,
} from '@testing-library/react-native';

import { App } from './App';
import { restore } from './account';
import { broker } from './testing/mqtt';
import { alert, answer, cluster, kill, raise } from './testing/node';
import { phone } from './testing/phone';

jest.mock('expo-secure-store', () => jest.requireActual('./testing/phone').secureStore);
jest.mock('expo-file-system', () => jest.requireActual('./testing/phone').fileSystem);
jest.mock('expo-localization', () => jest.requireActual('./testing/phone').localization);
jest.mock('@maplibre/maplibre-react-native', () => jest.requireActual('./testing/phone').mapLibre);
jest.mock(
  'react-native-safe-area-context',
  () => jest.requireActual('react-native-safe-area-context/jest/mock').default,
);
jest.mock('expo-asset', () => ({
  ...jest.requireActual('expo-asset'),
  useAssets: () => [[{ localUri: 'file:///font.ttf' }]],
}));

// The machine may be busy with other checks.
const WAIT_TIMEOUT_MS = 60_000;
jest.setTimeout(3 * WAIT_TIMEOUT_MS);
configure({ asyncUtilTimeout: WAIT_TIMEOUT_MS });

/** Starts the app as `index.ts` does. */
function start(): void {
  restore();
  render(<App />);
}

const press = async (name: string) => fireEvent.press(await screen.findByRole('button', { name }));
const write = async (label: string, text: string) =>
  fireEvent.changeText(await screen.findByLabelText(label), text);

async function signIn(password = 'correct horse'): Promise<void> {
  await write('Server', 'node-1.example.com');
  await press('Continue');
  await write('User name', 'ann');
  await write('Password', password);
  await press('Sign in');
}

beforeEach(() => {
  globalThis.fetch = answer as typeof fetch;
  phone.keychain.clear();
  phone.files.clear();
  phone.languages = ['en-IE'];
  Object.assign(cluster, { down: new Set(), alerts: [], acknowledged: [], calls: [] });
});

it('a dispatcher signs in, and sees the fleet on the map and one vehicle in words', async () => {
  start();
  await signIn();
  await screen.findByText('Depot 3 on the map');
  fireEvent.press(await screen.findByText('Truck 7 on the map'));
  await screen.findByText('Driving north-east at 43 km/h in Depot 3.');
  await screen.findByText(/^.+ to .+: 12.3 km$/);
  expect(screen.queryByRole('alert')).toBeNull();
  expect(broker.connection).toEqual({ url: 'wss://node-1.example.com/mqtt', username: 'ann' });
});

it('the list is searched by vehicle and by fence, and filtered by state', async () => {
  start();
  await signIn();
  await press('Fleet');
  await screen.findByText('2 vehicles');
  await write('Find a vehicle or a fence', 'depot');
  await screen.findByText('1 vehicle');
  await screen.findByText('43 km/h · Depot 3');
  await write('Find a vehicle or a fence', '');
  await press('Parked 1');
  await screen.findByText('parked for 30 min');
  expect(screen.queryByText('43 km/h · Depot 3')).toBeNull();
});

it('an alert arrives live, and is gone once it is acknowledged, also after a restart', async () => {
  const entered = alert('geofenceEnter', { fence: { id: 'depot-3', name: 'Depot 3' } });
  cluster.alerts = [entered];
  start();
  await signIn();
  await press('Alerts');
  await screen.findByText('Truck 7 entered Depot 3');
  await waitFor(() => expect(broker.client.filters).toContain('geo/+/+/alert/#'));
  act(() => raise(alert('alarm', { reason: 'sos' })));
  await screen.findByText('Truck 7 raised an alarm: sos');
  await press('Driving');
  await screen.findByText('0 alerts');
  await press('Fences');
  await screen.findByText('1 alert');
  await press('Acknowledge');
  await screen.findByText('0 alerts');
  await act(async () => cleanup());

  start();
  await press('Alerts');
  await screen.findByText('Truck 7 raised an alarm: sos');
  await screen.findByText('1 alert');
  await press('Not acknowledged');
  await screen.findByText('Truck 7 entered Depot 3');
  await screen.findByText('Acknowledged');
});

it('a wrong address and a wrong password are explained', async () => {
  cluster.down.add('https://node-1.example.com');
  start();
  await write('Server', 'not an address');
  await press('Continue');
  await screen.findByText('Write an address such as https://fleet.example.com.');
  await write('Server', 'node-1.example.com');
  await press('Continue');
  await screen.findByText(/^https:..node-1.example.com does not answer/);
  cluster.down.clear();
  await signIn('wrong');
  await screen.findByText('wrong user name or password');
});

it('the app continues on another node, and sign-out ends the session', async () => {
  start();
  await signIn();
  await screen.findByText('Truck 7 on the map');
  act(() => kill('https://node-1.example.com'));
  await press('Settings');
  await screen.findByText('https://node-2.example.com');
  await press('Sign out');
  await screen.findByRole('button', { name: 'Continue' });
  expect(cluster.calls).toContain('DELETE https://node-2.example.com/api/v1/session');
  expect(phone.keychain.size).toBe(0);
});

it('the app speaks the language of the phone', async () => {
  phone.languages = ['es-MX', 'en'];
  cluster.alerts = [alert('deviceOffline', { reason: 'disconnected' })];
  start();
  await write('Servidor', 'node-1.example.com');
  await press('Continuar');
  await write('Nombre de usuario', 'ann');
  await write('Contraseña', 'correct horse');
  await press('Iniciar sesión');
  await press('Alertas');
  await screen.findByText('Truck 7 perdió la conexión');
});
