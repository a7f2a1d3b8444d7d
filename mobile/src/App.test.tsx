import { act, fireEvent, render, screen } from '@testing-library/react-native';
import { Linking } from 'react-native';

import { App } from './App';

let mockKept: string | null = null;
jest.mock('expo-secure-store', () => ({
  getItem: () => mockKept,
  setItem: (_key: string, value: string) => (mockKept = value),
}));
jest.mock('expo-localization', () => ({ useLocales: () => [{ languageTag: 'es-MX' }] }));
// The first test also waits for the compiler.
jest.setTimeout(300_000);

const openURL = jest.spyOn(Linking, 'openURL').mockResolvedValue(undefined);

beforeEach(() => {
  mockKept = null;
  openURL.mockClear();
});

async function enter(address: string) {
  fireEvent.changeText(screen.getByLabelText('Servidor'), address);
  await act(async () => fireEvent.press(screen.getByRole('button')));
}

it('only an address of a web server is opened, and kept', async () => {
  render(<App />);
  await enter('ftp://fleet.example.com');
  expect(screen.getByRole('alert')).toBeTruthy();
  await enter(' fleet.example.com ');
  expect(openURL.mock.calls).toEqual([['https://fleet.example.com/']]);
  expect(mockKept).toBe('{"server":"https://fleet.example.com"}');
});

it('a known server opens at once, and a password of an earlier version is deleted', async () => {
  mockKept = JSON.stringify({ server: 'https://a.example', mqtt: { password: 'hunter2' } });
  render(<App />);
  await act(async () => undefined);
  expect(openURL.mock.calls).toEqual([['https://a.example/']]);
  expect(mockKept).toBe('{"server":"https://a.example"}');
});
