//! The files that a running node reads again when they change, and the keys that it fetches again.

use std::path::Path;
use std::sync::Arc;

use meridian_access::AccessRules;
use meridian_auth::peer::ListenerKind;
use meridian_auth::tls::ListenerTls;
use meridian_auth::{KeyRefresh, TokenValidator, Users};
use meridian_base::audit::{Entry, Outcome};
use meridian_base::reload::{self, LastText};
use meridian_config::{Config, ConfigFile, FromFile, TokenKeys, environment};
use meridian_gateways::ingest::Dtls;
use meridian_node::node::Node;

use super::listeners::ListenerKeys;

/// Parts of `config` that may change while the node runs.
pub(super) fn watched(
    config: &Config,
    keys: &ListenerKeys,
    node: &Arc<Node>,
) -> Vec<reload::Reloadable> {
    let mut sources = Vec::new();
    if let Some(file) = &config.file {
        sources.push(new_regions(file, node));
    }
    sources.extend(
        config
            .auth
            .acl_file
            .iter()
            .map(|acl| access_rules(acl, node)),
    );
    sources.extend(config.auth.users_file.iter().map(|file| users(file, node)));
    if let Some(TokenKeys::File(keys)) = &config.auth.tokens {
        let (node, path) = (Arc::clone(node), keys.path.clone());
        let demands = keys.content.demands().clone();
        sources.push(reload::Reloadable {
            name: "keys of tokens".into(),
            files: vec![path.clone()],
            read: keys.file_states.clone(),
            reload: Box::new(move || {
                node.broker
                    .auth
                    .replace_tokens(TokenValidator::load(&path, demands.clone())?);
                node.broker.rights_changed();
                Ok(())
            }),
        });
    }
    sources.extend(
        keys.tls
            .iter()
            .map(|(kind, tls)| certificates(*kind, tls, node)),
    );
    sources.extend(keys.dtls.iter().map(device_keys));
    sources
}

/// An empty file is in force, because operators lock all clients out with it. It may also be an
/// accident, so the node has a problem until there are rules again.
fn access_rules(acl: &FromFile<AccessRules>, node: &Arc<Node>) -> reload::Reloadable {
    const CODE: &str = "no_access_rules";
    let (node, file) = (Arc::clone(node), acl.path.display().to_string());
    let (mut last, mut had_rules) = (LastText::of(&acl.path), !acl.content.is_empty());
    reload::Reloadable {
        name: "access rules".into(),
        files: vec![acl.path.clone()],
        read: acl.file_states.clone(),
        reload: Box::new(move || {
            let load = |path: &Path| AccessRules::load(path).map_err(|error| error.to_string());
            let rules = last.load(None, load)?;
            let problems = &node.cluster.problems;
            if !rules.is_empty() {
                had_rules = true;
                problems.resolve(CODE, "");
            } else if had_rules {
                let reason = format!("{file} has no rules any more, so it allows no topic");
                let next_step = "if its disk was full, write the file again".to_owned();
                problems.report(CODE, "", reason, next_step);
            }
            node.broker.access.replace(rules);
            node.broker.rights_changed();
            Ok(())
        }),
    }
}

fn users(users: &FromFile<Users>, node: &Arc<Node>) -> reload::Reloadable {
    const IF_EMPTIED: &str = "To remove all users, write the line [users] into it";
    let (node, mut last) = (Arc::clone(node), LastText::of(&users.path));
    reload::Reloadable {
        name: "users".into(),
        files: vec![users.path.clone()],
        read: users.file_states.clone(),
        reload: Box::new(move || {
            let users = last.load(Some(IF_EMPTIED), Users::load)?;
            for (action, object) in node.broker.auth.replace_users(users) {
                record(&node, action, object);
            }
            node.broker.rights_changed();
            Ok(())
        }),
    }
}

/// Keeps the keys of the identity provider current, if there is one.
pub(super) fn refresh_token_keys(config: &Config, node: &Arc<Node>) {
    let Some(TokenKeys::Provider(provider)) = &config.auth.tokens else {
        return;
    };
    let refresh = KeyRefresh::new(Arc::clone(provider), &config.node.data_dir);
    node.broker.auth.fetch_keys_with(&refresh);
    let broker = Arc::clone(&node.broker);
    node.spawn(refresh.run(node.cluster.problems.clone(), move |tokens| {
        broker.auth.replace_tokens(tokens);
        broker.rights_changed();
    }));
}

/// Records a change of the users file, which `meridian user` makes, in the audit log.
fn record(node: &Node, action: &'static str, object: String) {
    node.cluster.audit.record(Entry {
        result: Outcome::Done,
        ..Entry::new(node.id, "file".to_owned(), action, object)
    });
}

fn certificates(
    kind: ListenerKind,
    tls: &Arc<ListenerTls>,
    node: &Arc<Node>,
) -> reload::Reloadable {
    let (tls, node) = (Arc::clone(tls), Arc::clone(node));
    reload::Reloadable {
        name: format!("certificates of listeners.{}", kind.name()),
        files: tls.files(),
        read: tls.file_states().clone(),
        reload: Box::new(move || {
            if tls.reload().map_err(|error| error.to_string())? {
                node.broker.ask_again();
            }
            Ok(())
        }),
    }
}

/// The keys of devices, and the certificate that DTLS shows them.
fn device_keys(dtls: &Arc<Dtls>) -> reload::Reloadable {
    let dtls = Arc::clone(dtls);
    reload::Reloadable {
        name: "keys of listeners.coaps".into(),
        files: dtls.files(),
        read: dtls.file_states().clone(),
        reload: Box::new(move || dtls.reload().map_err(|error| error.to_string())),
    }
}

/// Watches the configuration file itself: new regions in it are added to the cluster's map. Other
/// changes take effect at the next start.
fn new_regions(file: &ConfigFile, node: &Arc<Node>) -> reload::Reloadable {
    let (path, node) = (file.path.clone(), Arc::clone(node));
    let runtime = tokio::runtime::Handle::current();
    reload::Reloadable {
        name: "new regions of the configuration".into(),
        files: vec![path.clone()],
        read: file.file_states.clone(),
        reload: Box::new(move || {
            let config = Config::load(Some(&path), environment()?);
            let regions = config.map_err(|error| error.to_string())?.sharding.regions;
            let known = node.cluster.regions.configured.lock().names.clone();
            for region in regions.iter().filter(|region| !known.contains(region)) {
                if !node.cluster.regions.has_room_for_shards() {
                    return Err("the cluster has reached its maximum number of shards".to_owned());
                }
                // This thread may block.
                runtime
                    .block_on(node.cluster.regions.add_region(region))
                    .map_err(|error| {
                        format!(
                            "could not add the region {region}: {error}; send SIGHUP to try again"
                        )
                    })?;
            }
            let saved = meridian_cluster::set_configured_regions(&node.cluster.regions, regions);
            saved.map_err(|error| error.to_string())
        }),
    }
}
