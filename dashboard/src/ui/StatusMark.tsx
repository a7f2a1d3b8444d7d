// The mark of a vehicle's state beside its words: the shapes of the small markers on the map.

import type { Status } from '../fleet/vehicle';

export function StatusMark({ status }: { status: Status }) {
  return (
    <svg className={`mark ${status}`} width="18" height="18" viewBox="0 0 26 26" aria-hidden="true">
      {status === 'moving' && <path d="M13 3l8 19-8-4-8 4z" />}
      {status === 'parked' && (
        <path d="M8 5h10a3 3 0 0 1 3 3v10a3 3 0 0 1-3 3H8a3 3 0 0 1-3-3V8a3 3 0 0 1 3-3z" />
      )}
      {status === 'parked' && <path className="letter" d="M11 18V8.5h3a2.8 2.8 0 0 1 0 5.6h-3" />}
      {status === 'offline' && (
        <path className="ring" d="M13 21a8 8 0 1 0 0-16 8 8 0 0 0 0 16zM7.5 18.5l11-11" />
      )}
    </svg>
  );
}
