// An empty fleet: how the first vehicle comes onto the map.

import { useState } from 'react';

import { call } from '../api/client';
import { useMay, user } from '../api/user';
import { useShared } from '../context';
import { link } from '../route';
import { useWords } from '../settings';
import { SearchField } from '../ui/SearchField';
import { useValue } from '../ui/observable';
import { WhyMissing } from './WhyMissing';

export function FirstVehicle() {
  const { session, map } = useShared();
  const { t } = useWords();
  const maySend = useMay('dispatcher');
  const known = useValue(user);
  const region = (known?.tenant ? known.regions?.[0] : null) ?? 'test';
  const topic = `gps/${region}/test-vehicle/position`;
  const [error, setError] = useState('');
  const [missing, setMissing] = useState('');
  const [lon, lat] = map ? map.map.getCenter().toArray() : [24.9414, 60.1708];
  const fix = {
    lat: Number(lat.toFixed(5)),
    lon: Number(lon.toFixed(5)),
    speed_mps: 12,
    course_deg: 45,
  };
  const send = async () => {
    try {
      const payload = JSON.stringify({ ts: Date.now(), ...fix });
      await call('publish', { method: 'POST', body: { topic, qos: 1, payload } });
      session.refreshAll();
    } catch (problem) {
      setError(problem instanceof Error ? problem.message : String(problem));
    }
  };
  const command = `meridian pub -t ${topic} -q 1 \\\n  -m '{"ts":'$(date +%s)',"lat":${fix.lat},"lon":${fix.lon}}'`;
  return (
    <div className="details">
      <h1>{t('first.title')}</h1>
      <p>{t('first.how')}</p>
      <pre>{command}</pre>
      {maySend && (
        <p>
          <button type="button" className="primary" onClick={() => void send()}>
            {t('first.send')}
          </button>
        </p>
      )}
      {error && (
        <p className="error" role="alert">
          {error}
        </p>
      )}
      <a href={link('fleet', null, 'file')}>{t('table.title')}</a>
      <SearchField label={t('first.missing')} value={missing} onChange={setMissing} />
      <WhyMissing name={missing} />
      <p className="quiet">
        {t('first.more')} <a href="/openapi.json">{t('first.api')}</a>
      </p>
    </div>
  );
}
