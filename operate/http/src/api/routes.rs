//! Table of routes. The same entry guards a route and describes the route in the OpenAPI document.

use std::sync::Arc;

use axum::{Router, extract::DefaultBodyLimit, http::StatusCode, middleware};
use serde_json::{Value, json};
use utoipa::{OpenApi, openapi::extensions::Extensions};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::{
    app::App,
    error::ApiError,
    guard::{self, Access},
    limits::{BODY_BYTES_MAX, OPEN_BODY_BYTES_MAX},
    options::Role,
};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Primer",
        description = "REST API of a broker, and of its cluster. `x-role` names the role that an operation needs."
    ),
    components(schemas(ApiError))
)]
struct Document;

/// Errors of any operation.
const ERRORS: [&str; 10] = ["400", "401", "403", "404", "405", "413", "415", "421", "429", "503"];

pub(super) struct Routes<'a> {
    app: &'a Arc<App>,
    router: OpenApiRouter<Arc<App>>,
}

impl<'a> Routes<'a> {
    pub(super) fn new(app: &'a Arc<App>) -> Self {
        Self { app, router: OpenApiRouter::with_openapi(Document::openapi()) }
    }

    pub(super) fn add(
        &mut self,
        access: impl Into<Access>,
        routes: impl IntoIterator<Item = UtoipaMethodRouter<Arc<App>>>,
    ) {
        let access = access.into();
        routes.into_iter().for_each(|route| self.add_one(access, route));
    }

    /// Returns the router, and the document as JSON.
    pub(super) fn finish(self) -> (Router<Arc<App>>, String) {
        let (router, document) = self.router.split_for_parts();
        let mut document = json!(document);
        document["components"]["securitySchemes"] =
            json!({"key": {"type": "http", "scheme": "basic"}, "token": {"type": "http", "scheme": "bearer"}});
        let content = json!({"application/json": {"schema": {"$ref": "#/components/schemas/ApiError"}}});
        document["components"]["responses"] = json!({"Error": {"description": "Error", "content": content}});
        for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
            item.as_object_mut().into_iter().flatten().for_each(|(_, operation)| complete(path, operation));
        }
        (router, document.to_string())
    }

    fn add_one(&mut self, access: Access, (schemas, mut paths, handler): UtoipaMethodRouter<Arc<App>>) {
        let role = match access {
            Access::Open => "none".to_owned(),
            Access::Metrics => "metrics".to_owned(),
            Access::Role(role) => role.name(),
            Access::Worker => Role::Operator.name(),
        };
        let bytes_max = match access {
            Access::Role(_) => BODY_BYTES_MAX,
            _ => OPEN_BODY_BYTES_MAX,
        };
        for operation in paths
            .paths
            .values_mut()
            .flat_map(|item| [&mut item.get, &mut item.post, &mut item.put, &mut item.delete])
            .flatten()
        {
            operation.extensions = Some(Extensions::from_iter([("x-role", &*role)]));
        }
        let layers = (
            middleware::from_fn_with_state((Arc::clone(self.app), access), guard::route),
            DefaultBodyLimit::max(bytes_max),
        );
        self.router = std::mem::take(&mut self.router).routes((schemas, paths, handler.route_layer(layers)));
    }
}

/// Adds the parts that all operations have: parameters of the path, errors and credentials.
fn complete(path: &str, operation: &mut Value) {
    let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let schema = json!({"type": "string", "minLength": 1});
    let of_path = names.map(|name| json!({"name": name, "in": "path", "required": true, "schema": schema}));
    operation["parameters"] = of_path.chain(operation["parameters"].as_array().cloned().unwrap_or_default()).collect();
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
