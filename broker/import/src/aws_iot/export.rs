//! Reads the answers of the command line of AWS, one behind the other in one file.
//!
//! The answers of `list-principal-things` and `get-effective-policies` do not name their
//! certificate: they belong to the answer of `describe-certificate` before them.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::source::SourceFile;

#[derive(Default)]
pub(super) struct AwsExport {
    pub(super) certificates: Vec<AwsCertificate>,
    /// The entries of `list-things`, by name.
    pub(super) things: BTreeMap<String, Value>,
}

pub(super) struct AwsCertificate {
    pub(super) place: String,
    pub(super) arn: String,
    pub(super) is_active: bool,
    pub(super) der: Vec<u8>,
    pub(super) things: BTreeSet<String>,
    /// Policy documents by name.
    pub(super) policies: BTreeMap<String, Value>,
}

pub(super) fn read_export(file: &SourceFile) -> Result<AwsExport, String> {
    let mut export = AwsExport::default();
    for (answer, number) in file.documents()?.iter().zip(1..) {
        export.add(answer).ok_or_else(|| {
            format!(
                "{}, answer {number}: expected one of list-things, or of describe-certificate followed by list-principal-things and get-effective-policies",
                file.name
            )
        })?;
    }
    Ok(export)
}

impl AwsExport {
    fn add(&mut self, answer: &Value) -> Option<()> {
        if let Some(description) = answer.get("certificateDescription") {
            let pem = description["certificatePem"].as_str()?;
            let base64: String = pem.split("-----").nth(2)?.split_whitespace().collect();
            self.certificates.push(AwsCertificate {
                place: format!("certificate {}", description["certificateId"].as_str()?),
                arn: description["certificateArn"].as_str()?.to_owned(),
                is_active: description["status"] == "ACTIVE",
                der: STANDARD.decode(base64).ok()?,
                things: BTreeSet::new(),
                policies: BTreeMap::new(),
            });
        } else if let Some(policies) = answer["effectivePolicies"].as_array() {
            let certificate = self.certificates.last_mut()?;
            for policy in policies {
                let document = serde_json::from_str(policy["policyDocument"].as_str()?).ok()?;
                let name = policy["policyName"].as_str()?;
                certificate.policies.insert(name.to_owned(), document);
            }
        } else {
            for thing in answer["things"].as_array()? {
                if let Some(name) = thing.as_str() {
                    self.certificates.last_mut()?.things.insert(name.to_owned());
                } else {
                    let name = thing["thingName"].as_str()?;
                    self.things.insert(name.to_owned(), thing.clone());
                }
            }
        }
        Some(())
    }
}
