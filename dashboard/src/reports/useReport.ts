// Reads the report of the page once, and again after a failure.

import { useQuery } from '@tanstack/react-query';
import { useId, useMemo, useState } from 'react';

import { Refused } from '../api/client';
import type { FleetReport } from '../api/types';
import { useShared } from '../context';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import { readReport } from './read';
import type { Subject } from './readEach';
import { calculateReport } from './release-0.3/calculate';
import type { ReportRequest } from './request';

/** A report of more vehicles waits for a click, because the node reads the track of each. */
const AT_ONCE_MAX = 200;

export interface ShownReport extends FleetReport {
  /** It has only the vehicles that the page knows, and the fleet has more. */
  isOfFirstVehicles?: boolean;
  /** The browser has calculated it, because a node of release 0.3 has answered. */
  isOfOldNode?: boolean;
}

/** `share`: the progress, if it is known. */
export function useReport(request: ReportRequest, subject: Subject) {
  const { session } = useShared();
  const { zone } = useWords();
  const [isWanted, setWanted] = useState(subject.vehicles.length <= AT_ONCE_MAX);
  const [share, setShare] = useState<number>();
  const onProgress = (done: number) => setShare(Math.floor(done * 100) / 100);
  const read = async (signal: AbortSignal) => {
    const reading = { ...subject, signal, onProgress };
    try {
      return await readReport(request, zone, reading);
    } catch (problem) {
      if (!(problem instanceof Refused && problem.status === 404)) throw problem;
      return calculateReport(request, zone, reading);
    }
  };
  // A report keeps its request and its subject, so its id stands for both in the key.
  const reportId = useId();
  const { data, error, isError, refetch } = useQuery({
    queryKey: ['report', reportId],
    queryFn: ({ signal }) => read(signal),
    enabled: isWanted,
  });
  const fences = useValue(session.fences);
  const { descriptions } = useValue(session.fleet.snapshot);
  const isOfFirstVehicles = useValue(session.hasMoreVehicles);
  const report = useMemo<ShownReport | undefined>(
    () =>
      typeof data === 'function'
        ? { ...data({ fences, descriptions }), isOfFirstVehicles, isOfOldNode: true }
        : data,
    [data, fences, descriptions, isOfFirstVehicles],
  );
  const begin = () => (isWanted ? void refetch() : setWanted(true));
  return { report, share, problem: error, isWaiting: !isWanted || isError, begin };
}
