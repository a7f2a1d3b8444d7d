// The positions of a fence as text, for users without a pointer, and for places from another map.

import { useId, useState } from 'react';

import { useWords } from '../settings';
import {
  BUFFER_M,
  type Draft,
  RADIUS_M,
  type Shape,
  cornersOf,
  fromLines,
  toLines,
  withCorners,
} from './draft';

interface Props {
  draft: Draft;
  shape: Exclude<Shape, 'rectangle'>;
  onChange: (changes: Partial<Draft>) => void;
}

export function Corners({ draft, shape, onChange }: Props) {
  const { t } = useWords();
  const note = useId();
  // The typed text stays as it is until it has been read.
  const [typed, setTyped] = useState<string | null>(null);
  const corners = typed === null ? null : fromLines(typed);
  const isWrong = typed !== null && (corners === null || withCorners(shape, corners) === null);
  const type = (text: string) => {
    setTyped(text);
    const geometry = withCorners(shape, fromLines(text) ?? []);
    if (!geometry) return;
    const size =
      shape === 'circle'
        ? { radius_m: RADIUS_M }
        : shape === 'corridor'
          ? { buffer_m: BUFFER_M }
          : {};
    onChange({ geometry, properties: { ...size, ...draft.properties } });
  };
  return (
    <details>
      <summary>{t('corners.title')}</summary>
      <div className="field">
        <textarea
          aria-label={t('corners.title')}
          aria-describedby={note}
          rows={5}
          spellCheck={false}
          aria-invalid={isWrong || undefined}
          value={typed ?? toLines(cornersOf(draft.geometry))}
          onChange={({ target }) => type(target.value)}
          onBlur={() => !isWrong && setTyped(null)}
        />
        <small id={note} className={isWrong ? 'error' : 'quiet'}>
          {t(`corners.${shape === 'other' ? 'polygon' : shape}`)}
        </small>
      </div>
    </details>
  );
}
