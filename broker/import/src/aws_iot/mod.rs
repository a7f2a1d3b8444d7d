//! AWS IoT Core: things become vehicles, and the policies of each certificate become the rules of
//! the user that its common name is.

mod export;
mod policy;
mod resource;
mod rights;

use std::collections::BTreeMap;

use export::{AwsCertificate, read_export};
use policy::PolicyHolder;
use rights::RightsWriter;

use crate::audience::RuleAudience;
use crate::plan::ImportPlan;
use crate::report::ImportReport;
use crate::rules::RuleList;
use crate::source::SourceFile;
use crate::vehicles::VehicleTable;

/// A part of the issuer's name in the certificates that AWS IoT signs.
const AMAZON: &[u8] = b"Amazon Web Services O=Amazon.com Inc.";

const SETTINGS: &str = r#"[listeners.tls]
bind = "0.0.0.0:8883"
cert = "server.pem"
key = "server.key"
min_version = "1.2"
client_ca = "devices-ca.pem"
identity = "cn"

[auth]
allow_anonymous = false
"#;

/// Translates the answers of the command line of AWS. `common_name` reads the user that a listener
/// finds in a certificate in DER.
///
/// # Errors
/// An answer has an unknown form.
pub fn import_aws_iot(
    file: &SourceFile,
    common_name: impl Fn(&[u8]) -> Option<String>,
) -> Result<ImportPlan, String> {
    let export = read_export(file)?;
    let mut plan = ImportPlan {
        vehicles: VehicleTable::new(&["group", "notes"]),
        ..ImportPlan::default()
    };
    let report = &mut plan.report;
    for (name, thing) in &export.things {
        let attributes = thing["attributes"].as_object().into_iter().flatten();
        let notes: Vec<String> = attributes
            .map(|(key, value)| format!("{key}: {}", value.as_str().unwrap_or_default()))
            .collect();
        let group = thing["thingTypeName"].as_str().unwrap_or_default();
        plan.vehicles.add(name, &[group, &notes.join("; ")], report);
    }
    if export.certificates.is_empty() {
        return Ok(plan);
    }
    let mut rules = RuleList::default();
    for (user, certificate) in users(&export.certificates, common_name, report) {
        let holder = PolicyHolder {
            certificate,
            common_name: &user,
            things: &export.things,
        };
        let mut writer = RightsWriter {
            user: &user,
            entries: &holder.entries(report),
            rules: &mut rules,
            report,
        };
        if !writer.write() {
            let text =
                "no policy lets the certificate connect; it is now accepted, and may use no topic";
            report.wider(&certificate.place, text);
        }
    }
    let text = "each certificate that client_ca has signed can connect, also one that AWS does not know, and has the rights of its common name. Client ids that a policy names are refused to other users. A right to a filter includes narrower filters";
    report.differs(&file.name, text);
    plan.rules = Some(rules.finish(report));
    plan.settings = Some(SETTINGS.to_owned());
    Ok(plan)
}

/// The common names that stand for one set of rights, each with one of its certificates.
fn users<'a>(
    certificates: &'a [AwsCertificate],
    common_name: impl Fn(&[u8]) -> Option<String>,
    report: &mut ImportReport,
) -> Vec<(String, &'a AwsCertificate)> {
    let mut by_name: BTreeMap<String, Vec<&AwsCertificate>> = BTreeMap::new();
    for certificate in certificates {
        let (place, der) = (&certificate.place, &certificate.der);
        let name = common_name(der).filter(|name| RuleAudience::user(name).lacks.is_none());
        if der.windows(AMAZON.len()).any(|bytes| bytes == AMAZON) {
            let text = "AWS has signed the certificate with an authority that it does not publish: give the device one of your own authority";
            report.left_out(place, text);
        } else if !certificate.is_active {
            let text = "the certificate is not active in AWS; it connects with the rights of its common name until client_crl lists it";
            report.wider(place, text);
        } else if let Some(name) = name {
            by_name.entry(name).or_default().push(certificate);
        } else {
            report.left_out(
                place,
                "the certificate has no common name that a rule can name",
            );
        }
    }
    let mut users = Vec::new();
    for (name, certificates) in by_name {
        let first = certificates[0];
        let is_alike = |other: &&AwsCertificate| {
            other.things == first.things && other.policies == first.policies
        };
        if certificates.iter().all(is_alike) {
            users.push((name, first));
            continue;
        }
        for certificate in certificates {
            let text = "certificates with different things or policies have the same common name, and would be one user";
            report.left_out(&certificate.place, text);
        }
    }
    users
}
