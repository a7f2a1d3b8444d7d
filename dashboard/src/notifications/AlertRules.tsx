// The buttons that open the rules, which tell people of alerts, and the messages of these rules.

import { useMay } from '../api/user';
import { useShared } from '../context';
import { idOf, nameOf } from '../fences/draft';
import { go, link, parse, useRoute } from '../route';
import { useWords } from '../settings';
import { useValue } from '../ui/observable';
import { offeredBy } from './Recipients';
import { RuleForm } from './RuleForm';
import { RuleMessages } from './RuleMessages';
import { RulePreview } from './RulePreview';
import { SavedDialog, type SavedKind } from './SavedDialog';
import './rules.css';
import { type Rule, newRule } from './settings';
import { ruleInWords } from './words';

/** The open dialog is a part of the address, so that a link can lead to it. */
function show(dialog?: 'rules' | 'messages') {
  const { page, item, query } = parse(location.hash);
  if (dialog) query.set('dialog', dialog);
  else query.delete('dialog');
  go(link(page, item, query.toString()), { replace: true });
}

export function AlertRules() {
  const words = useWords();
  const dialog = useRoute().query.get('dialog');
  const fences = useValue(useShared().session.fences);
  if (!useMay('dispatcher')) return null;
  const nameOfFence = (id: string) => fences.filter((one) => idOf(one) === id).map(nameOf)[0] ?? id;
  const kind: SavedKind<Rule> = {
    path: 'alert-rules',
    texts: 'notice',
    create: (channels) => offeredBy(channels).map((first) => newRule(words, first))[0] ?? null,
    describe: (rule) => ruleInWords(rule, words, nameOfFence),
    Form: RuleForm,
    Effect: RulePreview,
  };
  return (
    <>
      <button type="button" onClick={() => show('rules')}>
        {words.t('notice.open')}
      </button>
      <button type="button" onClick={() => show('messages')}>
        {words.t('notice.messages')}
      </button>
      {dialog === 'rules' && <SavedDialog kind={kind} onClose={() => show()} />}
      {dialog === 'messages' && (
        <RuleMessages onRules={() => show('rules')} onClose={() => show()} />
      )}
    </>
  );
}
