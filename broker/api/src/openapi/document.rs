//! Completes the descriptions of the routes to an OpenAPI 3.1 document.
//!
//! A route describes only its own parts. The role comes from `permissions`, and the errors that
//! follow from credentials, parameters or a body are added here.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use meridian_gateways::http::ProblemDocument;
use serde_json::{Map, Value, json};
use utoipa::PartialSchema as _;
use utoipa::openapi::OpenApi;

use crate::access::permissions::permission;

const SCHEMAS: &str = "#/components/schemas/";

/// The document of the routes without credentials and those with a role.
pub(super) fn document(open: OpenApi, guarded: OpenApi) -> Value {
    let open_paths: BTreeSet<String> = open.paths.paths.keys().cloned().collect();
    let mut document = json!(guarded.merge_from(open));
    let mut tags = BTreeSet::new();
    for (path, item) in members(&mut document["paths"]) {
        for (method, operation) in members(item) {
            tags.extend(operation["tags"][0].as_str().map(str::to_owned));
            let summary = operation["summary"].as_str().unwrap_or_default();
            operation["summary"] = summary.replace('\n', " ").into();
            require_path_parameters(operation);
            if open_paths.contains(path) {
                operation["security"] = json!([]);
                continue;
            }
            let method = method.to_uppercase().parse().expect("a method of HTTP");
            if let Some(role) = permission(&method, path).role {
                operation["x-role"] = json!(role);
            }
            add_errors(operation);
        }
    }
    document["tags"] = tags.iter().map(|tag| json!({ "name": tag })).collect();
    let schemas = document["components"]["schemas"].clone();
    for (_, schema) in members(&mut document["components"]["schemas"]) {
        *schema = flattened(schema, &schemas);
    }
    remove_unused_schemas(&mut document);
    add_general_parts(&mut document);
    document
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

/// utoipa leaves a parameter with `schema_with` optional, also in a path.
fn require_path_parameters(operation: &mut Value) {
    let parameters = operation
        .get_mut("parameters")
        .and_then(Value::as_array_mut);
    for parameter in parameters.into_iter().flatten() {
        if parameter["in"] == "path" {
            parameter["required"] = true.into();
        }
    }
}

/// Adds the errors that all routes of a kind have, and gives each error a problem document.
fn add_errors(operation: &mut Value) {
    let mut statuses = vec!["401", "403", "429"];
    let mut parameters = operation["parameters"].as_array().into_iter().flatten();
    if parameters.any(|parameter| parameter["in"] == "query") {
        statuses.extend(["400", "422"]);
    } else if operation.get("parameters").is_some() {
        statuses.push("400");
    }
    if operation.get("requestBody").is_some() {
        statuses.extend(["400", "408", "413", "422"]);
    }
    for status in statuses {
        operation["responses"][status] = json!({});
    }
    for (status, response) in members(&mut operation["responses"]) {
        if status
            .parse()
            .is_ok_and(|status: StatusCode| status >= StatusCode::BAD_REQUEST)
        {
            *response = json!({ "$ref": "#/components/responses/Problem" });
        }
    }
}

/// Makes one object of the `allOf` that utoipa writes for `#[serde(flatten)]`. Generators of
/// clients cannot read a flattened `Option`, whose members become optional here.
fn flattened(schema: &Value, schemas: &Value) -> Value {
    let Some(parts) = schema["allOf"].as_array() else {
        return schema.clone();
    };
    let mut flat = json!({ "type": "object" });
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for part in parts {
        let mut choices = part["oneOf"].as_array().into_iter().flatten();
        let optional = choices.find(|choice| choice["type"] != "null");
        let part = optional.unwrap_or(part);
        let name = part["$ref"]
            .as_str()
            .and_then(|to| to.strip_prefix(SCHEMAS));
        let part = flattened(name.map_or(part, |name| &schemas[name]), schemas);
        properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        if optional.is_none() {
            required.extend(part["required"].as_array().cloned().unwrap_or_default());
        }
    }
    (flat["properties"], flat["required"]) = (properties.into(), required.into());
    if let Some(description) = schema.get("description") {
        flat["description"] = description.clone();
    }
    flat
}

/// Removes the schemas that were only flattened into others.
fn remove_unused_schemas(document: &mut Value) {
    let text = document.to_string();
    if let Some(schemas) = document["components"]["schemas"].as_object_mut() {
        schemas.retain(|name, _| text.contains(&format!("\"{SCHEMAS}{name}\"")));
    }
}

/// Adds the parts that belong to no route.
fn add_general_parts(document: &mut Value) {
    document["info"] = json!({
        "title": "Meridian",
        "version": "1",
        "summary": "Clustered MQTT broker that tracks vehicles and other moving devices.",
        "description": "Lists answer `{\"data\":[…],\"meta\":{\"cursor\":…}}`: ask again with \
            `cursor` until it is null. Errors are problem documents (RFC 9457) whose `field` is a \
            JSON pointer into the body (RFC 6901) or the name of a parameter. The dashboard at `/` \
            uses this API.",
        "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
    });
    document["servers"] = json!([{ "url": "/" }]);
    document["security"] = json!([{}, { "token": [] }, { "password": [] }]);
    let components = &mut document["components"];
    components["securitySchemes"] = json!({
        "token": {
            "type": "http",
            "scheme": "bearer",
            "description": "`[auth] api_token`, a named token (`POST /api/v1/tokens`), \
                the token of a session (`POST /api/v1/session`), \
                or a JSON Web Token with a role (`auth.jwt_role_claim`). While there is no \
                `api_token` and no user with a role, no request needs credentials, and the API is \
                available only on loopback, under the names localhost and loopback addresses.",
        },
        "password": {
            "type": "http",
            "scheme": "basic",
            "description": "Name and password of a user with a role (`meridian user role`), \
                or of a user of the directory of `[auth.ldap]`. \
                `[auth] api_token` is accepted as the password of any name.",
        },
    });
    components["schemas"]["Problem"] = json!(ProblemDocument::schema());
    components["responses"]["Problem"] = json!({
        "description": "The error and its place",
        "content": {
            "application/problem+json": { "schema": { "$ref": format!("{SCHEMAS}Problem") } },
        },
    });
}
