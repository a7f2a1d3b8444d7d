// The broker for its operator: clients, subscriptions, retained messages, and tools to try them.

import './mqtt.css';

import { useMay } from '../api/user';
import { link, useRoute } from '../route';
import { useWords } from '../settings';
import { AccessCheck } from './AccessCheck';
import { AuditLog } from './AuditLog';
import { ClientDetails } from './ClientDetails';
import { Clients } from './Clients';
import { Retained } from './Retained';
import { Subscriptions } from './Subscriptions';
import { TestClient } from './TestClient';

const VIEWS = ['clients', 'subscriptions', 'retained', 'test', 'check', 'audit'] as const;

export function MqttPage() {
  const { t } = useWords();
  const { item, query } = useRoute();
  const isAdmin = useMay('admin');
  const views = VIEWS.filter((view) => isAdmin || view !== 'check');
  const shown = views.find((view) => view === query.get('view')) ?? 'clients';
  return (
    <div className="wide mqtt">
      <h1>MQTT</h1>
      <ul className="mqtt-views">
        {views.map((view) => (
          <li key={view}>
            <a href={link('mqtt', null, `view=${view}`)} aria-current={view === shown}>
              {t(`mqtt.${view}`)}
            </a>
          </li>
        ))}
      </ul>
      {shown === 'clients' && <Clients isHidden={item !== null} />}
      {shown === 'clients' && item !== null && <ClientDetails key={item} id={item} />}
      {shown === 'subscriptions' && <Subscriptions />}
      {shown === 'retained' && <Retained />}
      {shown === 'check' && <AccessCheck />}
      {shown === 'audit' && <AuditLog />}
      {/* It stays connected while its user looks at it in the other views. */}
      <TestClient isHidden={shown !== 'test'} />
    </div>
  );
}
