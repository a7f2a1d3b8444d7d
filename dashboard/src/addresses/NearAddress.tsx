// The address of a position that keeps changing: that of a vehicle, or of a replay.

import { useEffect, useRef, useState } from 'react';

import type { Place } from '../fences/places';
import { distanceM } from '../geo/geo';
import { useWords } from '../settings';
import { useAddresses } from './useAddresses';

/** A changing position is looked up at this interval. */
const SAMPLE_MS = 3000;
/** Within this distance, the address of an earlier position still holds. */
const NEAR_M = 100;

const isNear = (a: Place, b: Place) => distanceM([a.lon, a.lat], [b.lon, b.lat]) <= NEAR_M;

export function NearAddress({ place }: { place: Place }) {
  const { t } = useWords();
  const [sample, setSample] = useState(place);
  const latest = useRef(place);
  useEffect(() => {
    latest.current = place;
  });
  useEffect(() => {
    const next = (known: Place) => (isNear(known, latest.current) ? known : latest.current);
    const timer = setInterval(() => document.hidden || setSample(next), SAMPLE_MS);
    return () => clearInterval(timer);
  }, []);
  const address = useAddresses([sample]).addressOf(sample);
  // The line keeps its place while the next address is looked up.
  const [hasHadOne, setHadOne] = useState(false);
  if (address && !hasHadOne) setHadOne(true);
  if (!hasHadOne) return null;
  return (
    <p className="address">
      {address && isNear(sample, place) ? t('address.near', { address }) : '\u00a0'}
    </p>
  );
}
