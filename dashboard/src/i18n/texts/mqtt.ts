// The texts of MQTT clients.

export const en = {
  'client.search': 'Client id',
  'client.lagging': 'Only those that are behind',
  'client.slow': 'Only those that read too slowly',
  'client.count': '{count} {count|client|clients}',
  'client.connected': 'Connected to node {node}',
  'client.away': 'Away',
};

export const de: typeof en = {
  'client.search': 'Client-ID',
  'client.lagging': 'Nur solche mit Rückstand',
  'client.slow': 'Nur solche, die zu langsam lesen',
  'client.count': '{count} {count|Client|Clients}',
  'client.connected': 'Verbunden mit Knoten {node}',
  'client.away': 'Abwesend',
};

export const es: typeof en = {
  'client.search': 'Id de cliente',
  'client.lagging': 'Solo los que llevan retraso',
  'client.slow': 'Solo los que leen demasiado despacio',
  'client.count': '{count} {count|cliente|clientes}',
  'client.connected': 'Conectado al nodo {node}',
  'client.away': 'Ausente',
};

export const fr: typeof en = {
  'client.search': 'Identifiant du client',
  'client.lagging': 'Seulement ceux qui sont en retard',
  'client.slow': 'Seulement ceux qui lisent trop lentement',
  'client.count': '{count} {count|client|clients}',
  'client.connected': 'Connecté au nœud {node}',
  'client.away': 'Absent',
};
