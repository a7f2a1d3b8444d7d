// The texts of the problems of a cluster.

export const en = {
  'problem.unknown': 'The cluster has a problem that this page does not know',
  'problem.advice': 'The report of the node below has the cause and the next step.',
  'problem.no_majority': 'No majority for {names}: nothing can be published there',
  'problem.no_majority.next':
    'Start the nodes that are down. If they are lost for good, run `meridian shard recover`.',
  'problem.no_standby':
    'No node of the second region answers, so sinks with a shared destination wait',
  'problem.no_standby.next': 'Start one of these nodes, or give up all of them.',
  'problem.one_way_link': 'A link between two nodes works in one direction only',
  'problem.standby_behind': 'Node {node} stands by, but is {duration} behind',
  'problem.standby_behind.next':
    'Repair the network between the sites. If the other one is lost, promote this one.',
  'problem.standby_not_caught_up': 'Node {node} stands by, but has not caught up',
  'problem.standby_not_caught_up.next':
    'Repair the network between the sites. If the other one is lost, promote this one.',
  'problem.waiting_for_majority': 'Node {node} is waiting for a majority of {names}',
  'problem.waiting_for_majority.next':
    'If this lasts, start the nodes that are down, or repair the network.',
  'problem.no_leader': 'No leader for {names}: nothing can be published there',
  'problem.no_leader.next': 'Start nodes until a majority of the voters is up.',
  'problem.too_few_nodes': 'Only {count} of {wanted} copies of {names}',
  'problem.too_few_nodes.next': 'Add another node.',
  'problem.replicas_catching_up': 'Only {count} of {wanted} copies of {names}',
  'problem.replicas_catching_up.next': 'The other nodes are still catching up.',
  'problem.voters_changing': 'The voters of {names} are being changed',
  'problem.voters_changing.next':
    'If this lasts for more than a minute, a node that is needed for it is down.',
  'problem.node_down': 'Node {node} does not answer.',
  'problem.node_down.served': 'Node {node} does not answer. All shards are still available.',
  'problem.node_down.next': 'Start it again, or repair the network between the nodes.',
  'problem.node_down.lost':
    'Only if its data are lost permanently, give it up, and start a new node.',
  'problem.drained': 'Node {node} is drained, and leads no shard',
  'problem.drained.next': 'Stop it and do your work, or use it again.',
  'problem.not_ready': 'Node {node} is not ready',
  'problem.node_problem': 'Node {node} has a problem',
  'problem.certificate': 'A certificate of node {node} ({names}) expires',
  'problem.disk_full': 'Node {node} has {count} of free disk space, and needs {wanted}',
  'problem.disk_full.next': 'Free space on the volume of its data directory.',
  'problem.disk_slow': 'The disk of node {node} is slow: {ms} ms for each flush',
  'problem.disk_slow.next':
    'The node leads only shards that no other node can lead. Check the disk.',
  'problem.sink_blocked': 'The sink {names} is blocked, and needs you',
  'problem.sink_retrying': 'The destination of the sink {names} refuses, or does not answer',
  'problem.sink_waits_for_standby':
    'The sink {names} waits, because no node of the second region answers',
  'problem.sink_waits_for_standby.next':
    'Start the nodes of the second region, or repair the network. If it has taken over, stop this region.',
  'problem.sink_blocked.next': 'Test the sink to see the reason.',
  'problem.sink_retrying.next': 'Test the sink to see the reason.',
  'problem.sink_paused': 'The sink {names} is paused; {count} {count|event waits|events wait}',
  'problem.sink_paused.next': 'Resume it before the log reaches its limits.',
  'problem.sink_behind': 'The sink {names} is {duration} behind',
  'problem.sink_behind.next': 'Its destination is too slow for the present rate of events.',
  'problem.sink_missed': 'The sink {names} has missed {count} {count|event|events}',
  'problem.sink_missed.next':
    'They were deleted before the sink could read them. Raise limits.max_unread_bytes or limits.max_unread_age.',
  'problem.unsafe_setting': 'Unsafe setting: {names}',
  'problem.regions_missing': 'The configuration of node {node} lacks regions: {names}',
  'problem.regions_missing.next': 'Add them to its file, so that it agrees with the cluster.',
  'problem.regions_unknown':
    'The configuration of node {node} has regions that the cluster lacks: {names}',
  'problem.regions_unknown.next':
    'Add them with `meridian region add`, or remove them from the file.',
  'problem.settings_differ':
    'Settings of node {node} differ from those of the cluster, which apply: {names}',
  'problem.settings_differ.next': 'Use the same values in the files of all nodes.',
  'problem.settings_unusable': 'Node {node} cannot use a part of the settings: {names}',
  'problem.settings_unusable.next': 'If a newer release has written them, upgrade the node.',
};

export const de: typeof en = {
  'problem.unknown': 'Der Cluster hat ein Problem, das diese Seite nicht kennt',
  'problem.advice':
    'Die englische Meldung des Knotens unten nennt die Ursache und den nächsten Schritt.',
  'problem.no_majority': 'Keine Mehrheit für {names}: Dort lässt sich nichts veröffentlichen',
  'problem.no_majority.next':
    'Starten Sie die ausgefallenen Knoten. Sind sie endgültig verloren, führen Sie `meridian shard recover` aus.',
  'problem.no_standby':
    'Kein Knoten der zweiten Region antwortet, daher warten Senken mit gemeinsamem Ziel',
  'problem.no_standby.next': 'Starten Sie einen dieser Knoten, oder geben Sie alle auf.',
  'problem.one_way_link': 'Eine Verbindung zwischen zwei Knoten funktioniert nur in einer Richtung',
  'problem.standby_behind': 'Knoten {node} steht in Reserve, liegt aber {duration} zurück',
  'problem.standby_behind.next':
    'Reparieren Sie das Netz zwischen den Standorten. Ist der andere verloren, lassen Sie diesen übernehmen.',
  'problem.standby_not_caught_up': 'Knoten {node} steht in Reserve, hat aber noch nicht aufgeholt',
  'problem.standby_not_caught_up.next':
    'Reparieren Sie das Netz zwischen den Standorten. Ist der andere verloren, lassen Sie diesen übernehmen.',
  'problem.waiting_for_majority': 'Knoten {node} wartet auf eine Mehrheit für {names}',
  'problem.waiting_for_majority.next':
    'Wenn das anhält, starten Sie die ausgefallenen Knoten, oder reparieren Sie das Netz.',
  'problem.no_leader': 'Kein Leader für {names}: Dort lässt sich nichts veröffentlichen',
  'problem.no_leader.next': 'Starten Sie Knoten, bis die Mehrheit der stimmberechtigten läuft.',
  'problem.too_few_nodes': 'Von {names} gibt es nur {count} von {wanted} Kopien',
  'problem.too_few_nodes.next': 'Fügen Sie einen weiteren Knoten hinzu.',
  'problem.replicas_catching_up': 'Von {names} gibt es nur {count} von {wanted} Kopien',
  'problem.replicas_catching_up.next': 'Die anderen Knoten holen noch auf.',
  'problem.voters_changing': 'Die stimmberechtigten Knoten von {names} werden geändert',
  'problem.voters_changing.next':
    'Dauert das länger als eine Minute, ist ein dafür nötiger Knoten ausgefallen.',
  'problem.node_down': 'Knoten {node} antwortet nicht.',
  'problem.node_down.served': 'Knoten {node} antwortet nicht. Alle Shards sind weiter verfügbar.',
  'problem.node_down.next':
    'Starten Sie ihn neu, oder reparieren Sie das Netz zwischen den Knoten.',
  'problem.node_down.lost':
    'Nur wenn seine Daten endgültig verloren sind, geben Sie ihn auf und starten einen neuen Knoten.',
  'problem.drained': 'Knoten {node} ist entlastet und führt keinen Shard',
  'problem.drained.next': 'Stoppen Sie ihn für Ihre Arbeiten, oder nutzen Sie ihn wieder.',
  'problem.not_ready': 'Knoten {node} ist nicht bereit',
  'problem.node_problem': 'Knoten {node} hat ein Problem',
  'problem.certificate': 'Ein Zertifikat von Knoten {node} ({names}) läuft ab',
  'problem.disk_full': 'Knoten {node} hat {count} freien Speicherplatz und braucht {wanted}',
  'problem.disk_full.next': 'Schaffen Sie Platz auf dem Laufwerk seines Datenverzeichnisses.',
  'problem.disk_slow': 'Die Platte von Knoten {node} ist langsam: {ms} ms je Schreibvorgang',
  'problem.disk_slow.next':
    'Der Knoten führt nur Shards, die kein anderer führen kann. Prüfen Sie die Platte.',
  'problem.sink_blocked': 'Die Senke {names} ist blockiert und braucht Ihre Hilfe',
  'problem.sink_retrying': 'Das Ziel der Senke {names} lehnt ab oder antwortet nicht',
  'problem.sink_waits_for_standby':
    'Die Senke {names} wartet, weil kein Knoten der zweiten Region antwortet',
  'problem.sink_waits_for_standby.next':
    'Starten Sie die Knoten der zweiten Region, oder reparieren Sie das Netz. Hat sie übernommen, stoppen Sie diese Region.',
  'problem.sink_blocked.next': 'Testen Sie die Senke, um den Grund zu sehen.',
  'problem.sink_retrying.next': 'Testen Sie die Senke, um den Grund zu sehen.',
  'problem.sink_paused':
    'Die Senke {names} ist angehalten; {count} {count|Ereignis wartet|Ereignisse warten}',
  'problem.sink_paused.next': 'Setzen Sie sie fort, bevor das Log seine Grenzen erreicht.',
  'problem.sink_behind': 'Die Senke {names} liegt {duration} zurück',
  'problem.sink_behind.next': 'Ihr Ziel ist für die jetzige Rate der Ereignisse zu langsam.',
  'problem.sink_missed': 'Die Senke {names} hat {count} {count|Ereignis|Ereignisse} verpasst',
  'problem.sink_missed.next':
    'Sie wurden gelöscht, bevor die Senke sie lesen konnte. Erhöhen Sie limits.max_unread_bytes oder limits.max_unread_age.',
  'problem.unsafe_setting': 'Unsichere Einstellung: {names}',
  'problem.regions_missing': 'In der Konfiguration von Knoten {node} fehlen Regionen: {names}',
  'problem.regions_missing.next': 'Tragen Sie sie in seine Datei ein, damit sie zum Cluster passt.',
  'problem.regions_unknown':
    'Die Konfiguration von Knoten {node} hat Regionen, die dem Cluster fehlen: {names}',
  'problem.regions_unknown.next':
    'Fügen Sie sie mit `meridian region add` hinzu, oder entfernen Sie sie aus der Datei.',
  'problem.settings_differ':
    'Einstellungen von Knoten {node} weichen von den geltenden des Clusters ab: {names}',
  'problem.settings_differ.next': 'Verwenden Sie in den Dateien aller Knoten dieselben Werte.',
  'problem.settings_unusable':
    'Knoten {node} kann einen Teil der Einstellungen nicht verwenden: {names}',
  'problem.settings_unusable.next':
    'Wenn eine neuere Version sie geschrieben hat, aktualisieren Sie den Knoten.',
};

export const es: typeof en = {
  'problem.unknown': 'El clúster tiene un problema que esta página no conoce',
  'problem.advice': 'El informe del nodo, abajo y en inglés, indica la causa y el siguiente paso.',
  'problem.no_majority': 'Sin mayoría para {names}: no se puede publicar nada allí',
  'problem.no_majority.next':
    'Arranca los nodos caídos. Si se han perdido para siempre, ejecuta `meridian shard recover`.',
  'problem.no_standby':
    'Ningún nodo de la segunda región responde, y los destinos compartidos esperan',
  'problem.no_standby.next': 'Arranca uno de esos nodos, o dalos todos por perdidos.',
  'problem.one_way_link': 'Un enlace entre dos nodos solo funciona en un sentido',
  'problem.standby_behind': 'El nodo {node} está en reserva, pero lleva {duration} de retraso',
  'problem.standby_behind.next':
    'Repara la red entre las sedes. Si la otra se ha perdido, promueve esta.',
  'problem.standby_not_caught_up':
    'El nodo {node} está en reserva, pero aún no se ha puesto al día',
  'problem.standby_not_caught_up.next':
    'Repara la red entre las sedes. Si la otra se ha perdido, promueve esta.',
  'problem.waiting_for_majority': 'El nodo {node} espera una mayoría de {names}',
  'problem.waiting_for_majority.next': 'Si esto dura, arranca los nodos caídos, o repara la red.',
  'problem.no_leader': 'Sin líder para {names}: no se puede publicar nada allí',
  'problem.no_leader.next': 'Arranca nodos hasta que la mayoría de los votantes esté en marcha.',
  'problem.too_few_nodes': 'Solo {count} de {wanted} copias de {names}',
  'problem.too_few_nodes.next': 'Añade otro nodo.',
  'problem.replicas_catching_up': 'Solo {count} de {wanted} copias de {names}',
  'problem.replicas_catching_up.next': 'Los otros nodos aún se están poniendo al día.',
  'problem.voters_changing': 'Se están cambiando los votantes de {names}',
  'problem.voters_changing.next':
    'Si dura más de un minuto, falta un nodo que se necesita para ello.',
  'problem.node_down': 'El nodo {node} no responde.',
  'problem.node_down.served':
    'El nodo {node} no responde. Todas las particiones siguen disponibles.',
  'problem.node_down.next': 'Arráncalo de nuevo, o repara la red entre los nodos.',
  'problem.node_down.lost':
    'Solo si sus datos se han perdido para siempre, dalo por perdido y arranca un nodo nuevo.',
  'problem.drained': 'El nodo {node} está vaciado, y no lidera ninguna partición',
  'problem.drained.next': 'Detenlo y haz tu trabajo, o úsalo de nuevo.',
  'problem.not_ready': 'El nodo {node} no está listo',
  'problem.node_problem': 'El nodo {node} tiene un problema',
  'problem.certificate': 'Un certificado del nodo {node} ({names}) caduca',
  'problem.disk_full': 'El nodo {node} tiene {count} libres en el disco, y necesita {wanted}',
  'problem.disk_full.next': 'Libera espacio en el volumen de su directorio de datos.',
  'problem.disk_slow': 'El disco del nodo {node} es lento: {ms} ms por escritura',
  'problem.disk_slow.next':
    'El nodo solo lidera particiones que ningún otro puede liderar. Revisa el disco.',
  'problem.sink_blocked': 'El destino {names} está bloqueado, y te necesita',
  'problem.sink_retrying': 'El destino {names} rechaza los eventos, o no responde',
  'problem.sink_waits_for_standby':
    'El destino {names} espera, porque ningún nodo de la segunda región responde',
  'problem.sink_waits_for_standby.next':
    'Inicia los nodos de la segunda región, o repara la red. Si esa región ha tomado el relevo, detén esta.',
  'problem.sink_blocked.next': 'Prueba el destino para ver el motivo.',
  'problem.sink_retrying.next': 'Prueba el destino para ver el motivo.',
  'problem.sink_paused':
    'El destino {names} está en pausa; {count} {count|evento espera|eventos esperan}',
  'problem.sink_paused.next': 'Reanúdalo antes de que el registro llegue a sus límites.',
  'problem.sink_behind': 'El destino {names} lleva {duration} de retraso',
  'problem.sink_behind.next': 'Es demasiado lento para la cantidad actual de eventos.',
  'problem.sink_missed': 'El destino {names} se ha perdido {count} {count|evento|eventos}',
  'problem.sink_missed.next':
    'Se borraron antes de que pudiera leerlos. Aumenta limits.max_unread_bytes o limits.max_unread_age.',
  'problem.unsafe_setting': 'Ajuste inseguro: {names}',
  'problem.regions_missing': 'A la configuración del nodo {node} le faltan regiones: {names}',
  'problem.regions_missing.next': 'Añádelas a su archivo, para que coincida con el clúster.',
  'problem.regions_unknown':
    'La configuración del nodo {node} tiene regiones que el clúster no tiene: {names}',
  'problem.regions_unknown.next': 'Añádelas con `meridian region add`, o quítalas del archivo.',
  'problem.settings_differ':
    'Ajustes del nodo {node} difieren de los del clúster, que son los que valen: {names}',
  'problem.settings_differ.next': 'Usa los mismos valores en los archivos de todos los nodos.',
  'problem.settings_unusable': 'El nodo {node} no puede usar una parte de los ajustes: {names}',
  'problem.settings_unusable.next': 'Si los escribió una versión más nueva, actualiza el nodo.',
};

export const fr: typeof en = {
  'problem.unknown': 'Le cluster a un problème que cette page ne connaît pas',
  'problem.advice':
    'Le message du nœud ci-dessous, en anglais, indique la cause et l’étape suivante.',
  'problem.no_majority': 'Pas de majorité pour {names}\u00a0: rien ne peut y être publié',
  'problem.no_majority.next':
    'Démarrez les nœuds arrêtés. S’ils sont perdus pour de bon, lancez `meridian shard recover`.',
  'problem.no_standby':
    'Aucun nœud de la seconde région ne répond\u00a0: les sorties à destination partagée attendent',
  'problem.no_standby.next': 'Démarrez l’un de ces nœuds, ou abandonnez-les tous.',
  'problem.one_way_link': 'Une liaison entre deux nœuds ne fonctionne que dans un sens',
  'problem.standby_behind': 'Le nœud {node} est en réserve, mais a {duration} de retard',
  'problem.standby_behind.next':
    'Réparez le réseau entre les sites. Si l’autre est perdu, promouvez celui-ci.',
  'problem.standby_not_caught_up':
    'Le nœud {node} est en réserve, mais n’a pas rattrapé son retard',
  'problem.standby_not_caught_up.next':
    'Réparez le réseau entre les sites. Si l’autre est perdu, promouvez celui-ci.',
  'problem.waiting_for_majority': 'Le nœud {node} attend une majorité pour {names}',
  'problem.waiting_for_majority.next':
    'Si cela dure, démarrez les nœuds arrêtés, ou réparez le réseau.',
  'problem.no_leader': 'Pas de leader pour {names}\u00a0: rien ne peut y être publié',
  'problem.no_leader.next':
    'Démarrez des nœuds jusqu’à ce qu’une majorité des votants soit en service.',
  'problem.too_few_nodes': 'Il n’y a que {count} sur {wanted} copies de {names}',
  'problem.too_few_nodes.next': 'Ajoutez un autre nœud.',
  'problem.replicas_catching_up': 'Il n’y a que {count} sur {wanted} copies de {names}',
  'problem.replicas_catching_up.next': 'Les autres nœuds rattrapent encore leur retard.',
  'problem.voters_changing': 'Les votants de {names} sont en cours de modification',
  'problem.voters_changing.next': 'Si cela dure plus d’une minute, un nœud nécessaire est arrêté.',
  'problem.node_down': 'Le nœud {node} ne répond pas.',
  'problem.node_down.served':
    'Le nœud {node} ne répond pas. Toutes les partitions restent disponibles.',
  'problem.node_down.next': 'Redémarrez-le, ou réparez le réseau entre les nœuds.',
  'problem.node_down.lost':
    'Abandonnez-le et démarrez un nouveau nœud seulement si ses données sont définitivement perdues.',
  'problem.drained': 'Le nœud {node} est vidé, et ne dirige aucune partition',
  'problem.drained.next': 'Arrêtez-le pour votre intervention, ou réutilisez-le.',
  'problem.not_ready': 'Le nœud {node} n’est pas prêt',
  'problem.node_problem': 'Le nœud {node} a un problème',
  'problem.certificate': 'Un certificat du nœud {node} ({names}) expire',
  'problem.disk_full': 'Le nœud {node} a {count} d’espace disque libre, et a besoin de {wanted}',
  'problem.disk_full.next': 'Libérez de l’espace sur le volume de son répertoire de données.',
  'problem.disk_slow': 'Le disque du nœud {node} est lent\u00a0: {ms} ms par écriture',
  'problem.disk_slow.next':
    'Le nœud ne dirige que les partitions qu’aucun autre ne peut diriger. Vérifiez le disque.',
  'problem.sink_blocked': 'La sortie {names} est bloquée, et a besoin de vous',
  'problem.sink_retrying': 'La destination de la sortie {names} refuse, ou ne répond pas',
  'problem.sink_waits_for_standby':
    'La sortie {names} attend, car aucun nœud de la seconde région ne répond',
  'problem.sink_waits_for_standby.next':
    'Démarrez les nœuds de la seconde région, ou réparez le réseau. Si elle a pris le relais, arrêtez cette région-ci.',
  'problem.sink_blocked.next': 'Testez la sortie pour voir la raison.',
  'problem.sink_retrying.next': 'Testez la sortie pour voir la raison.',
  'problem.sink_paused':
    'La sortie {names} est en pause\u00a0; {count} {count|événement attend|événements attendent}',
  'problem.sink_paused.next': 'Relancez-la avant que le journal n’atteigne ses limites.',
  'problem.sink_behind': 'La sortie {names} a {duration} de retard',
  'problem.sink_behind.next': 'Sa destination est trop lente pour le débit actuel d’événements.',
  'problem.sink_missed': 'La sortie {names} a manqué {count} {count|événement|événements}',
  'problem.sink_missed.next':
    'Ils ont été supprimés avant que la sortie ne puisse les lire. Augmentez limits.max_unread_bytes ou limits.max_unread_age.',
  'problem.unsafe_setting': 'Réglage dangereux\u00a0: {names}',
  'problem.regions_missing':
    'Des régions manquent dans la configuration du nœud {node}\u00a0: {names}',
  'problem.regions_missing.next': 'Ajoutez-les à son fichier, pour qu’il concorde avec le cluster.',
  'problem.regions_unknown':
    'La configuration du nœud {node} a des régions que le cluster n’a pas\u00a0: {names}',
  'problem.regions_unknown.next':
    'Ajoutez-les avec `meridian region add`, ou retirez-les du fichier.',
  'problem.settings_differ':
    'Des réglages du nœud {node} diffèrent de ceux du cluster, qui s’appliquent\u00a0: {names}',
  'problem.settings_differ.next': 'Utilisez les mêmes valeurs dans les fichiers de tous les nœuds.',
  'problem.settings_unusable':
    'Le nœud {node} ne peut pas utiliser une partie des réglages\u00a0: {names}',
  'problem.settings_unusable.next':
    'Si une version plus récente les a écrits, mettez le nœud à jour.',
};
