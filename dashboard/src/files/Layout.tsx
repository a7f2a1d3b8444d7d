// The first rows of a file, with a choice for its sheet, its encoding, its header and each column.

import { type Translate, isKey } from '../i18n/text';
import { Select } from '../notifications/fields';
import { useWords } from '../settings';
import { ScrollArea } from '../ui/ScrollArea';
import { type ChoiceProps, IGNORED } from './choices';

const ENCODINGS = [
  'utf-8',
  ...[1252, 1250, 1251, 1253, 1254, 1257].map((page) => `windows-${page}`),
  'macintosh',
];
const HEADER_LINES = Array.from({ length: 20 }, (_, at) => String(at + 1));

export function encodingName(encoding: string, t: Translate): string {
  const key = `encoding.${encoding}`;
  return isKey(key) ? t(key) : encoding.toUpperCase();
}

export function Layout(props: ChoiceProps) {
  const { t } = useWords();
  const { preview, choices, onChange } = props;
  return (
    <>
      <div className="layout">
        {preview.sheets.length > 1 && (
          <Select
            label={t('file.sheet')}
            value={choices.sheet ?? preview.sheet ?? ''}
            options={preview.sheets.map((name) => [name, name])}
            onChange={(sheet) => onChange({ sheet })}
          />
        )}
        {preview.encoding && (
          <Select
            label={t('file.encoding')}
            value={choices.encoding ?? preview.encoding}
            options={ENCODINGS.map((one) => [one, encodingName(one, t)])}
            onChange={(encoding) => onChange({ ...choices, encoding })}
          />
        )}
        {(preview.encoding ?? preview.sheet) && (
          <Select
            label={t('file.header')}
            value={choices.header ?? String(preview.header)}
            options={[
              ['0', t('file.header.none')],
              ...HEADER_LINES.map((line) => [line, `${t('file.line')} ${line}`] as const),
            ]}
            onChange={(header) => onChange({ ...choices, header })}
          />
        )}
      </div>
      {preview.columns.length > 0 && <Rows {...props} />}
    </>
  );
}

function Rows({ preview, labels, choices, onChange }: ChoiceProps) {
  const { t } = useWords();
  const columns = preview.columns.map((name, at) => choices.columns?.[at] ?? name);
  const choose = (at: number, meaning: string) => {
    const next = columns.map((name) => (name === meaning ? IGNORED : name));
    next[at] = meaning;
    onChange({ header: String(preview.header), ...choices, columns: next });
  };
  return (
    <ScrollArea label={t('file.preview')}>
      <table>
        <thead>
          <tr>
            <th>{t('file.line')}</th>
            {columns.map((name, at) => (
              <th key={at}>
                <Select
                  label={preview.titles[at] || t('file.column', { number: at + 1 })}
                  value={name}
                  options={[[IGNORED, t('file.ignore')], ...Object.entries(labels)]}
                  onChange={(meaning) => choose(at, meaning)}
                />
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {preview.rows.map(({ line, cells }) => (
            <tr key={line}>
              <th scope="row">{line}</th>
              {cells.map((cell, at) => (
                <td key={at}>{columns[at] === IGNORED ? <s className="quiet">{cell}</s> : cell}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </ScrollArea>
  );
}
