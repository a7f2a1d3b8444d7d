// The texts of the demo, and of the note about missing streets.

export const en = {
  'demo.title': 'Welcome to Meridian',
  'demo.about':
    'A simulated delivery company in Helsinki sends its positions over MQTT to a real cluster.',
  'demo.try': 'Five things to try',
  'demo.past': 'Look at yesterday',
  'demo.past.how': 'Replay the trips and stops of Van 1.',
  'demo.sos': 'Handle an SOS',
  'demo.sos.how': 'It stays red until you acknowledge it.',
  'demo.sos.message': 'Read what the rule sent',
  'demo.fence': 'Draw a fence',
  'demo.fence.how': 'Drag over a street, and save. The next vehicle there raises an alert.',
  'demo.command': 'Send a command',
  'demo.command.how': 'Open “Commands”, and send “lock”. The van answers.',
  'demo.kill': 'Kill a node',
  'demo.kill.how': 'Its process ends at once, and starts again after 20 seconds.',
  'demo.kill.asked': 'Killing node {node}…',
  'demo.kill.down': 'Node {node} is down. Its vehicles connect to the other nodes.',
  'demo.kill.watch': 'Watch the cluster',
  'demo.kill.back': 'All nodes run again.',
  'demo.kill.tooFew': 'For this, start the demo with at least three nodes.',
  'streets.missing': 'No streets yet: get them',
  'streets.title': 'Streets for the map',
  'streets.step': 'Restart the node with these lines in its configuration file:',
  'streets.server':
    'Browsers then load the map from OpenStreetMap, whose server is meant for light use and sees which areas you look at.',
  'streets.policy': 'Usage policy',
  'streets.file':
    'For daily work, or without internet, give the node a map file instead: see docs/guide/map.md.',
};

export const de: typeof en = {
  'demo.title': 'Willkommen bei Meridian',
  'demo.about':
    'Ein simulierter Lieferdienst in Helsinki sendet seine Positionen über MQTT an einen echten Cluster.',
  'demo.try': 'Fünf Dinge zum Ausprobieren',
  'demo.past': 'Gestern ansehen',
  'demo.past.how': 'Spielen Sie die Fahrten und Halte von Van 1 ab.',
  'demo.sos': 'Ein SOS bearbeiten',
  'demo.sos.how': 'Es bleibt rot, bis Sie es bestätigen.',
  'demo.sos.message': 'Nachricht der Regel lesen',
  'demo.fence': 'Eine Zone zeichnen',
  'demo.fence.how':
    'Ziehen Sie über eine Straße und speichern Sie. Das nächste Fahrzeug dort wird gemeldet.',
  'demo.command': 'Einen Befehl senden',
  'demo.command.how': 'Öffnen Sie „Befehle“ und senden Sie „lock“. Das Fahrzeug antwortet.',
  'demo.kill': 'Einen Knoten abstürzen lassen',
  'demo.kill.how': 'Sein Prozess endet sofort und startet nach 20 Sekunden neu.',
  'demo.kill.asked': 'Knoten {node} wird beendet …',
  'demo.kill.down':
    'Knoten {node} ist ausgefallen. Seine Fahrzeuge verbinden sich mit den anderen Knoten.',
  'demo.kill.watch': 'Cluster beobachten',
  'demo.kill.back': 'Alle Knoten laufen wieder.',
  'demo.kill.tooFew': 'Starten Sie die Demo dafür mit mindestens drei Knoten.',
  'streets.missing': 'Noch keine Straßen: einrichten',
  'streets.title': 'Straßen für die Karte',
  'streets.step': 'Starten Sie den Knoten mit diesen Zeilen in seiner Konfigurationsdatei neu:',
  'streets.server':
    'Browser laden die Karte dann von OpenStreetMap. Dieser Server ist für geringe Nutzung gedacht und sieht, welche Gebiete Sie ansehen.',
  'streets.policy': 'Nutzungsregeln',
  'streets.file':
    'Geben Sie dem Knoten für den Alltag oder ohne Internet stattdessen eine Kartendatei: siehe docs/guide/map.md.',
};

export const es: typeof en = {
  'demo.title': 'Esto es Meridian',
  'demo.about':
    'Una empresa de reparto simulada de Helsinki envía sus posiciones por MQTT a un clúster real.',
  'demo.try': 'Cinco cosas para probar',
  'demo.past': 'Ver el día de ayer',
  'demo.past.how': 'Reproduzca los viajes y las paradas de Van 1.',
  'demo.sos': 'Atender un SOS',
  'demo.sos.how': 'Sigue en rojo hasta que usted lo confirme.',
  'demo.sos.message': 'Leer el mensaje de la regla',
  'demo.fence': 'Dibujar una zona',
  'demo.fence.how':
    'Arrastre sobre una calle y guarde. El próximo vehículo que pase genera una alerta.',
  'demo.command': 'Enviar una orden',
  'demo.command.how': 'Abra «Órdenes» y envíe «lock». La furgoneta responde.',
  'demo.kill': 'Tumbar un nodo',
  'demo.kill.how': 'Su proceso termina al instante y vuelve a arrancar a los 20 segundos.',
  'demo.kill.asked': 'Tumbando el nodo {node}…',
  'demo.kill.down': 'El nodo {node} ha caído. Sus vehículos se conectan a los otros nodos.',
  'demo.kill.watch': 'Observar el clúster',
  'demo.kill.back': 'Todos los nodos vuelven a funcionar.',
  'demo.kill.tooFew': 'Para ello, inicie la demo con al menos tres nodos.',
  'streets.missing': 'Aún no hay calles: obtenerlas',
  'streets.title': 'Calles para el mapa',
  'streets.step': 'Reinicie el nodo con estas líneas en su archivo de configuración:',
  'streets.server':
    'Los navegadores cargarán el mapa de OpenStreetMap, cuyo servidor está pensado para un uso ligero y ve qué áreas consulta usted.',
  'streets.policy': 'Condiciones de uso',
  'streets.file':
    'Para el trabajo diario, o sin internet, dé al nodo un archivo de mapa: consulte docs/guide/map.md.',
};

export const fr: typeof en = {
  'demo.title': 'Bienvenue dans Meridian',
  'demo.about': 'Un livreur simulé à Helsinki envoie ses positions par MQTT à un vrai cluster.',
  'demo.try': 'Cinq choses à essayer',
  'demo.past': 'Revoir la journée d’hier',
  'demo.past.how': 'Rejouez les trajets et les arrêts de Van 1.',
  'demo.sos': 'Traiter un SOS',
  'demo.sos.how': 'Il reste rouge jusqu’à son acquittement.',
  'demo.sos.message': 'Lire le message de la règle',
  'demo.fence': 'Dessiner une zone',
  'demo.fence.how':
    'Faites glisser sur une rue, puis enregistrez. Le prochain véhicule déclenche une alerte.',
  'demo.command': 'Envoyer une commande',
  'demo.command.how': 'Ouvrez « Commandes » et envoyez « lock ». Le véhicule répond.',
  'demo.kill': 'Tuer un nœud',
  'demo.kill.how': 'Son processus s’arrête net et redémarre après 20 secondes.',
  'demo.kill.asked': 'Arrêt du nœud {node}…',
  'demo.kill.down': 'Le nœud {node} est en panne. Ses véhicules se connectent aux autres nœuds.',
  'demo.kill.watch': 'Observer le cluster',
  'demo.kill.back': 'Tous les nœuds fonctionnent à nouveau.',
  'demo.kill.tooFew': 'Pour cela, lancez la démo avec au moins trois nœuds.',
  'streets.missing': 'Pas encore de rues : les obtenir',
  'streets.title': 'Des rues pour la carte',
  'streets.step': 'Redémarrez le nœud avec ces lignes dans son fichier de configuration :',
  'streets.server':
    'Les navigateurs chargent alors la carte depuis OpenStreetMap, dont le serveur est prévu pour un usage léger et voit les secteurs consultés.',
  'streets.policy': 'Règles d’utilisation',
  'streets.file':
    'Pour le travail quotidien, ou sans internet, donnez plutôt un fichier de carte au nœud : voir docs/guide/map.md.',
};
