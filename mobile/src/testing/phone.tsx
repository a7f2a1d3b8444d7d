// The parts of a phone that the tests need: its keychain, its files, its language, and a map that
// writes the names of what it draws.

import type { Feature, FeatureCollection } from 'geojson';
import type { ReactNode } from 'react';
import { Text, View } from 'react-native';

export const phone = {
  keychain: new Map<string, string>(),
  files: new Map<string, string>(),
  languages: ['en-IE'],
};

export const secureStore = {
  getItem: (key: string) => phone.keychain.get(key) ?? null,
  setItem: (key: string, value: string) => void phone.keychain.set(key, value),
};

class File {
  readonly uri: string;

  constructor(
    readonly folder: string,
    readonly name: string,
  ) {
    this.uri = `file:///${folder}/${name}`;
  }

  get exists() {
    return phone.files.has(this.uri);
  }

  rename(name: string): void {
    const text = phone.files.get(this.uri);
    if (text === undefined) throw new Error(`${this.uri} does not exist`);
    phone.files.set(new File(this.folder, name).uri, text);
  }

  /** As on a phone, the file is not there yet when the call returns. */
  async write(text: string): Promise<void> {
    await Promise.resolve();
    phone.files.set(this.uri, text);
  }
}

export const fileSystem = { File, Paths: { cache: 'cache' } };

export const localization = {
  useLocales: () =>
    phone.languages.map((languageTag) => ({ languageTag, measurementSystem: 'metric' })),
};

const hasName = ({ geometry, properties }: Feature) =>
  geometry.type === 'Point' && properties?.['name'];

function GeoJSONSource(props: {
  id: string;
  data: FeatureCollection;
  onPress?: (event: { nativeEvent: { features: Feature[] } }) => void;
}) {
  if (props.id === 'trail') return props.data.features.length > 0 && <Text>A way on the map</Text>;
  return props.data.features.filter(hasName).map((feature, at) => (
    <Text key={at} onPress={() => props.onPress?.({ nativeEvent: { features: [feature] } })}>
      {`${feature.properties!['name']} on the map${feature.properties!['icon'] === 'critical' ? ', critical' : ''}`}
    </Text>
  ));
}

const Nothing = () => null;

export const mapLibre = {
  Map: ({ children }: { children: ReactNode }) => <View>{children}</View>,
  GeoJSONSource,
  Camera: Nothing,
  Images: Nothing,
  Layer: Nothing,
};
