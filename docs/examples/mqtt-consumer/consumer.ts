// Prints each position, also those that were reported while this program was stopped.
//
// Usage: node consumer.ts HOST PORT CLIENT_ID [SINCE]

import { connect, type ClientSubscribeCallback } from 'mqtt';

interface Position {
  event_id: string;
  device: string;
  ts: number;
}

const LOST = '$SYS/session/lost';
const [host, port, clientId, since] = process.argv.slice(2);

const client = connect(`mqtt://${host}:${port}`, {
  clientId,
  protocolVersion: 5,
  clean: false,
  properties: { sessionExpiryInterval: 7 * 24 * 3600, receiveMaximum: 1000 },
  reconnectOnConnackError: true,
  resubscribe: false,
});

const exitIfRefused: ClientSubscribeCallback = (error, _granted, suback) => {
  // Without a SUBACK the connection has ended, and the next one subscribes again.
  if (error && suback) {
    console.error(`refused: ${suback.properties?.reasonString ?? error.message}`);
    process.exit(1);
  }
};

client.on('error', (error) => console.error(`not connected: ${error.message}`));
client.on('connect', () => {
  // The broker ignores the start if the session already has the subscription.
  const properties = since ? { userProperties: { since } } : {};
  // Without `rh: 1`, each connect would bring the last position of each device again.
  client.subscribe('geo/+/+/position', { qos: 1, rh: 1, properties }, exitIfRefused);
  client.subscribe(LOST, { qos: 1 }, exitIfRefused);
});

// Unlike the event `message`, this hook delays the acknowledgement until `done` is called.
client.handleMessage = ({ topic, payload }, done) => {
  if (topic === LOST) {
    console.error(`lost: ${payload.toString()}`);
    done();
  } else if (payload.length === 0) {
    done(); // The device was forgotten.
  } else {
    const position = JSON.parse(payload.toString()) as Position;
    const line = `${position.event_id} ${position.device} ${position.ts}\n`;
    process.stdout.write(line, (error) => done(error ?? undefined));
  }
};
