//! The OpenAPI document, generated from the routes when it is first requested.

use std::sync::LazyLock;

use axum::{
    http::{StatusCode, header::CONTENT_TYPE},
    response::IntoResponse,
};
use serde_json::{Value, json};
use utoipa::{OpenApi, openapi::extensions::Extensions};

use crate::{error::ApiError, guard::RouteAccess};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Primer",
        description = "REST API for a Primer broker or cluster. `x-role` is the role required for an operation."
    ),
    components(schemas(ApiError))
)]
struct Document;

/// Error statuses that any operation can return.
const ERRORS: [&str; 10] = ["400", "401", "403", "404", "405", "413", "415", "421", "429", "503"];

pub(super) async fn serve() -> impl IntoResponse {
    static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());
    ([(CONTENT_TYPE, "application/json")], TEXT.as_str())
}

fn document() -> Value {
    let mut api = Document::openapi();
    let mut schemas = Vec::new();
    for (access, route) in super::all_routes().0 {
        let mut operation = (route.operation)();
        operation.extensions = Some(Extensions::from_iter([("x-role", &*role_name(access))]));
        api.paths.add_path_operation((route.path)(), (route.methods)(), operation);
        (route.add_schemas)(&mut schemas);
    }
    api.components.get_or_insert_default().schemas.extend(schemas);
    let mut document = json!(api);
    document["components"]["securitySchemes"] =
        json!({"key": {"type": "http", "scheme": "basic"}, "token": {"type": "http", "scheme": "bearer"}});
    let content = json!({"application/json": {"schema": {"$ref": "#/components/schemas/ApiError"}}});
    document["components"]["responses"] = json!({"Error": {"description": "Error", "content": content}});
    for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
        item.as_object_mut().into_iter().flatten().for_each(|(_, operation)| complete(path, operation));
    }
    document
}

fn role_name(access: RouteAccess) -> String {
    match access {
        RouteAccess::Open => "none".to_owned(),
        RouteAccess::Metrics => "metrics".to_owned(),
        RouteAccess::Role(role) => role.name(),
    }
}

/// Adds the parts common to all operations: path parameters, errors and security requirements.
fn complete(path: &str, operation: &mut Value) {
    let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let schema = json!({"type": "string", "minLength": 1});
    let path_parameters = names.map(|name| json!({"name": name, "in": "path", "required": true, "schema": schema}));
    operation["parameters"] =
        path_parameters.chain(operation["parameters"].as_array().cloned().unwrap_or_default()).collect();
    operation["tags"] = json!([path.split('/').nth(3).unwrap_or("health")]);
    operation["security"] = match operation["x-role"].as_str() {
        Some("none") => json!([]),
        Some("metrics") => json!([{}, {"key": []}, {"token": []}]),
        _ => json!([{"key": []}, {"token": []}]),
    };
    let Some(responses) = operation["responses"].as_object_mut() else { return };
    for (status, response) in responses.iter_mut() {
        response["description"] = status.parse().ok().and_then(|status: StatusCode| status.canonical_reason()).into();
    }
    for status in ERRORS {
        responses.entry(status).or_insert(json!({"$ref": "#/components/responses/Error"}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cargo xtask interfaces` reads the checked-in document.
    #[test]
    fn openapi_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json");
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(path, format!("{:#}\n", document())).expect("failed to write openapi.json");
        }
        let text = std::fs::read_to_string(path).expect("failed to read openapi.json");
        let checked_in: Value = serde_json::from_str(&text).expect("openapi.json is not valid JSON");
        assert!(checked_in == document(), "openapi.json is out of date; run `UPDATE=1 cargo test reference`");
    }
}
