// Words for a place that has neither a fence nor an address.

import { useCallback, useEffect } from 'react';

import type { Fence } from '../api/types';
import { type AddressOf, nearTown } from '../fences/places';
import { type Town, loadTowns } from '../geo/towns';
import { useWords } from '../settings';
import { Observable, useValue } from '../ui/observable';

const loaded = new Observable<Town[]>([]);

/** Gives "3 km south-east of Austin"; null far from all towns, and until they are loaded. */
export function useNearTown(fences?: Fence[]): AddressOf {
  const { t, format } = useWords();
  const towns = useValue(loaded);
  useEffect(() => void loadTowns().then(loaded.set), []);
  return useCallback(
    (place) => nearTown(place, towns, t, format, fences),
    [towns, t, format, fences],
  );
}
