//! Keeps `openapi.json` equal to the routes.

#[cfg(feature = "openapi")]
use primer_admin::openapi_document;
use serde_json::Value;

#[cfg(not(feature = "openapi"))]
fn openapi_document() -> Value {
    panic!("this test needs `--features primer-admin/openapi`");
}

#[test]
#[ignore = "needs the feature openapi"]
fn openapi_json_describes_the_present_routes() {
    let present = openapi_document();
    if serde_json::from_str::<Value>(include_str!("../openapi.json")).is_ok_and(|served| served == present) {
        return;
    }
    // About one line for each path and each schema keeps the file small, and its changes readable.
    let text =
        present.to_string().replace("},\"/", "},\n\"/").replace("\"type\":\"object\"},", "\"type\":\"object\"},\n");
    std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json"), text + "\n").expect("the file is writable");
    panic!("openapi.json was out of date, and has been written again: commit it");
}
