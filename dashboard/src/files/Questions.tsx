// The mistakes and doubts in a file, each with the buttons that settle it.

import { useState } from 'react';

import { useWords } from '../settings';
import { NodeWords } from '../ui/messages';
import { encodingName } from './Layout';
import type { ChoiceProps, Choices, RowChoice } from './choices';
import { type LineMistake, mistakeInWords } from './mistakes';

const SHOWN_MAX = 20;
const ROW_DOUBTS = ['no_vehicle', 'lost_zeros', 'similar_group'];
const COLUMN_DOUBTS = ['repeated_column', 'unclear_column', 'unknown_column'];
/** Leaving out the line does not help with these. */
const OF_FILE = ['no_header', 'wrong_encoding', 'open_quote'];

type Answer = [label: string, change: Choices];

export function Questions({ preview, labels, choices, onChange }: ChoiceProps) {
  const { t } = useWords();
  const [isForAll, setForAll] = useState(false);
  const mistakes = (preview.mistakes as LineMistake[]).slice(0, SHOWN_MAX);
  const doubts = mistakes.map(({ code }) => code).filter((code) => ROW_DOUBTS.includes(code));
  const more = preview.mistake_count - mistakes.length;
  const answersTo = ({ line, code, value, known, readings }: LineMistake): Answer[] => {
    if (readings) {
      return readings.map(({ encoding, text }) => [
        [text, encodingName(encoding, t)].filter(Boolean).join(' · '),
        { encoding },
      ]);
    }
    if (COLUMN_DOUBTS.includes(code)) return [[t('file.confirm'), { columns: preview.columns }]];
    if (!line || OF_FILE.includes(code)) return [];
    const isDoubt = ROW_DOUBTS.includes(code);
    const answer = (choice: RowChoice): Answer => [
      t(`file.${choice}`, { value, known: known ?? '' }),
      { rows: { ...choices.rows, [isDoubt && isForAll ? code : line]: choice } },
    ];
    if (!isDoubt) return [answer('skip')];
    return [answer(known ? 'correct' : 'skip'), answer('keep')];
  };
  return (
    <>
      {new Set(doubts).size < doubts.length && (
        <label className="check">
          <input
            type="checkbox"
            checked={isForAll}
            onChange={({ target }) => setForAll(target.checked)}
          />{' '}
          {t('file.forAll')}
        </label>
      )}
      <ul className="questions">
        {mistakes.map((mistake, at) => (
          <li key={at}>
            <p>
              {mistakeInWords(mistake, labels, t)}
              {mistake.cause && <NodeWords texts={[mistake.cause]} />}
            </p>
            {answersTo(mistake).map(([label, change]) => (
              <button key={label} type="button" onClick={() => onChange({ ...choices, ...change })}>
                {label}
              </button>
            ))}
          </li>
        ))}
        {more > 0 && <li>{t('table.more', { count: more })}</li>}
      </ul>
    </>
  );
}
