//! Serves the dashboard's static files and the WebSocket for its test client.

use std::{io::Read, sync::OnceLock};

use axum::{
    Extension,
    body::{Body, Bytes},
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use flate2::{Compression, read::GzEncoder};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{copy, duplex, split},
    time::sleep,
};
use tungstenite::handshake::server::create_response_with_body;

use crate::{
    app::AppState,
    auth::{caller::HttpCaller, tokens::digest},
    error::ApiError,
    limits::{HEAD_BYTES_MAX, REVOCATION_INTERVAL},
};

macro_rules! files { ($($name:literal),*) => { &[$(($name, include_str!(concat!("../web/", $name)))),*] }; }

const FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "style.css",
    "app.js",
    "api.js",
    "live.js",
    "format.js",
    "ui.js",
    "chart.js",
    "definition.js",
    "editor.js",
    "fields.js",
    "icons.js",
    "remedies.js",
    "finder.js",
    "navigation.js",
    "mqtt.js",
    "secrets.js",
    "pages/access.js",
    "pages/activity.js",
    "pages/history.js",
    "pages/bridges.js",
    "pages/clients.js",
    "pages/cluster.js",
    "pages/device.js",
    "pages/devices.js",
    "pages/logs.js",
    "pages/overview.js",
    "pages/queues.js",
    "pages/retained.js",
    "pages/rules.js",
    "pages/settings.js",
    "pages/sign-in.js",
    "pages/store.js",
    "pages/test-client.js",
    "pages/topic.js",
    "pages/topics.js",
    "lib/preact.mjs",
    "lib/hooks.mjs",
    "lib/htm.mjs",
    "lib/uPlot.esm.js",
    "lib/uPlot.min.css",
    "lib/LICENSES.txt"
];

#[derive(Clone)]
struct Asset {
    plain: Bytes,
    gzip: Bytes,
    tag: String,
    policy: String,
}

impl Asset {
    fn of(plain: Bytes) -> Self {
        let mut gzip = Vec::new();
        let text = String::from_utf8_lossy(&plain);
        GzEncoder::new(&*plain, Compression::default())
            .read_to_end(&mut gzip)
            .expect("reading from memory cannot fail");
        // An import map must be inline, so the policy allows it by hash.
        let map = text.split_once(r#"<script type="importmap">"#).and_then(|(_, rest)| rest.split_once("</script>"));
        let hash = map.map_or_else(String::new, |(map, _)| format!(" 'sha256-{}'", digest(map)));
        let policy = format!(
            "default-src 'none'; script-src 'self'{hash}; style-src 'self'; img-src 'self'; connect-src 'self'; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        );
        Self { gzip: gzip.into(), tag: format!("W/\"{}\"", digest(&plain)), policy, plain }
    }

    fn find(name: &str) -> Option<Self> {
        static PACKED: [OnceLock<Asset>; FILES.len()] = [const { OnceLock::new() }; FILES.len()];
        let ((_, text), packed) = FILES.iter().zip(&PACKED).find(|((known, _), _)| *known == name)?;
        #[cfg(debug_assertions)]
        if let Ok(edited) = std::fs::read_to_string(format!("{}/web/{name}", env!("CARGO_MANIFEST_DIR")))
            && edited != *text
        {
            return Some(Self::of(edited.into()));
        }
        Some(packed.get_or_init(|| Self::of((*text).into())).clone())
    }
}

pub(crate) async fn file(request: Request) -> Result<Response, ApiError> {
    let name = request.uri().path().strip_prefix('/').filter(|name| !name.is_empty()).unwrap_or("index.html");
    let asset = Asset::find(name).filter(|_| request.method().is_safe()).ok_or_else(|| {
        ApiError::missing(format!("path {} not found", request.uri().path()))
            .with_hint("see /api-docs for the available endpoints, and encode any / in a name as %2F")
    })?;
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        Some("txt") => "text/plain; charset=utf-8",
        _ => "text/javascript",
    };
    let has = |name, part: &str| {
        request.headers().get(name).and_then(|value| value.to_str().ok()).is_some_and(|all| all.contains(part))
    };
    let head = [
        (header::CONTENT_TYPE, kind),
        (header::ETAG, &asset.tag),
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, &asset.policy),
    ];
    Ok(if has(header::IF_NONE_MATCH, &asset.tag) {
        (StatusCode::NOT_MODIFIED, head).into_response()
    } else if has(header::ACCEPT_ENCODING, "gzip") {
        (head, [(header::CONTENT_ENCODING, "gzip")], asset.gzip).into_response()
    } else {
        (head, asset.plain).into_response()
    })
}

/// Hands a WebSocket to the broker, which treats the page like any other client, with its own password and permissions.
pub(crate) async fn mqtt(app: AppState, caller: Extension<HttpCaller>, request: Request) -> Result<Response, ApiError> {
    let mut response = create_response_with_body(&request, Body::empty)
        .map_err(|error| ApiError::bad(format!("invalid WebSocket handshake: {error}")))?;
    response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("mqtt"));
    primer::frontend::system::spawn(async move {
        let Ok(stream) = hyper::upgrade::on(request).await else { return };
        let (near, far) = duplex(HEAD_BYTES_MAX);
        app.web_listener.serve_websocket(far, caller.actor.peer);
        let signed_out = async {
            while caller.credential.holds() {
                sleep(REVOCATION_INTERVAL).await;
            }
        };
        let (mut from_page, mut to_page) = split(TokioIo::new(stream));
        let (mut from_broker, mut to_broker) = split(near);
        tokio::select! {
            _ = copy(&mut from_page, &mut to_broker) => {}
            _ = copy(&mut from_broker, &mut to_page) => {}
            () = signed_out => {}
        }
    });
    Ok(response)
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn gzipped_dashboard_is_under_150_kb() {
        let bytes: usize = FILES.iter().map(|(_, text)| Asset::of((*text).into()).gzip.len()).sum();
        println!("{bytes} bytes");
        assert!(bytes < 150_000);
    }

    #[test]
    fn vendored_libraries_match_checksums() {
        for (name, text) in FILES.iter().filter_map(|(name, text)| Some((name.strip_prefix("lib/")?, text))) {
            let sum: String = Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(include_str!("../web/lib/SHA256SUMS").contains(&format!("{sum}  {name}")), "{name}");
        }
    }
}
