// The form to sign in: with a name and a password, or with a token. It opens when the node asks for
// it, and stays until it has succeeded.

import { useState } from 'react';

import { type SignIn, signIn, user } from './api/user';
import { CompanyButton } from './CompanyButton';
import { tellOtherTabs } from './otherTabs';
import { unsaved } from './route';
import { credentials, useWords } from './settings';
import { Dialog } from './ui/Dialog';
import { ErrorText, messageOf } from './ui/messages';

/** Signs in. Returns whether another user was signed in before. */
async function signInAs(given: SignIn): Promise<boolean> {
  const before = user.get();
  await signIn(given);
  const isOther = before !== null && before.user !== user.get()?.user;
  // Live events come by MQTT, which has the same users, except those of a directory.
  if ('password' in given && !user.get()?.user?.startsWith('ldap:')) credentials.set(given);
  else if (isOther) credentials.set(null);
  tellOtherTabs();
  return isOther;
}

export function SignInDialog() {
  const { t } = useWords();
  const [hasToken, setHasToken] = useState(false);
  const [username, setUsername] = useState('');
  const [secret, setSecret] = useState('');
  const [error, setError] = useState('');
  const [isBusy, setBusy] = useState(false);
  const submit = async () => {
    setBusy(true);
    setError('');
    try {
      if (await signInAs(hasToken ? { token: secret } : { username, password: secret })) {
        // The data, the draft and the live events of the user before must not stay.
        unsaved.draft = null;
        location.reload();
        return;
      }
    } catch (problem) {
      setError(messageOf(problem));
    } finally {
      setBusy(false);
    }
  };
  return (
    <Dialog title={t('signIn')}>
      <CompanyButton />
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void submit();
        }}
      >
        {!hasToken && (
          <label className="field">
            {t('signIn.user')}
            <input
              autoComplete="username"
              autoFocus
              required
              value={username}
              onChange={({ target }) => setUsername(target.value)}
            />
          </label>
        )}
        <label className="field">
          {t(hasToken ? 'signIn.token' : 'signIn.password')}
          <input
            type="password"
            autoComplete={hasToken ? 'off' : 'current-password'}
            required
            value={secret}
            onChange={({ target }) => setSecret(target.value)}
          />
        </label>
        <ErrorText text={error} />
        <footer>
          <button type="button" onClick={() => setHasToken(!hasToken)}>
            {t(hasToken ? 'signIn.withPassword' : 'signIn.withToken')}
          </button>
          <button type="submit" className="primary" disabled={isBusy}>
            {t('signIn')}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}
