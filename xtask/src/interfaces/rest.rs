//! Finds the operations of the REST API, with their parameters and JSON fields, in the OpenAPI document.

use serde_json::Value;

use super::Names;

/// A test in `primer-http` keeps this file equal to the document that the broker serves.
pub(super) const DOCUMENT: &str = "operate/http/openapi.json";

pub(super) fn add(names: &mut Names, document: &Value) {
    for (path, item) in entries(&document["paths"]) {
        for (method, operation) in entries(item) {
            let owner = format!("{} {path}", method.to_uppercase());
            names.add_owner(&owner);
            for parameter in elements(&operation["parameters"]).filter(|parameter| parameter["in"] != "path") {
                names.add(&owner, parameter["name"].as_str().unwrap_or_default(), "parameter");
            }
            // All errors have the same body, which the document includes by reference.
            let responses = entries(&operation["responses"]).map(|(status, body)| (status.as_str(), body));
            for (role, body) in responses.chain([("request", &operation["requestBody"])]) {
                for (_, content) in entries(&body["content"]) {
                    fields(document, &content["schema"], &[]).iter().for_each(|field| names.add(&owner, field, role));
                }
            }
        }
    }
    for field in fields(document, &document["components"]["schemas"]["ApiError"], &[]) {
        names.add("ApiError", &field, "");
    }
}

/// Returns the dotted paths of all fields in a schema. `enclosing` has the references that are being expanded.
fn fields(document: &Value, schema: &Value, enclosing: &[&str]) -> Vec<String> {
    if let Some(reference) = schema["$ref"].as_str() {
        let target = document.pointer(reference.trim_start_matches('#')).filter(|_| !enclosing.contains(&reference));
        return target.map_or_default(|target| fields(document, target, &[enclosing, &[reference]].concat()));
    }
    let mut paths = Vec::new();
    for (name, property) in entries(&schema["properties"]) {
        paths.push(name.clone());
        paths.extend(fields(document, property, enclosing).iter().map(|nested| format!("{name}.{nested}")));
    }
    let alternatives = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| elements(&schema[key]));
    let contents = ["items", "additionalProperties"].into_iter().filter_map(|key| schema.get(key));
    paths.extend(alternatives.chain(contents).flat_map(|part| fields(document, part, enclosing)));
    paths
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
