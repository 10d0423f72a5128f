//! Limits and quirks of the major cloud providers, detected by hostname. Sources: the quota pages for AWS IoT Core,
//! Azure Event Grid and Azure IoT Hub. HiveMQ Cloud needs no entry because it reports all its limits in CONNACK.

use std::fmt::Write;

use base64::{Engine, prelude::BASE64_STANDARD};
use primer_mqtt::codec::packet::QoS;
use ring::hmac;

/// Lifetime of an Azure IoT Hub token, in seconds. When it expires, the hub closes the connection and the bridge
/// generates a new token.
const TOKEN_S: u64 = 24 * 3600;

/// Limits that a remote enforces in addition to those in CONNACK.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CloudLimits {
    /// Display name; empty for an ordinary remote.
    pub(crate) name: &'static str,
    pub(crate) qos_max: QoS,
    pub(crate) rate: Option<f64>,
    pub(crate) payload_bytes_max: usize,
    pub(crate) topic_bytes_max: usize,
    pub(crate) slashes_max: usize,
    /// Maximum number of filters per SUBSCRIBE, and in total.
    pub(crate) filters_max: (usize, usize),
    pub(crate) client_id_bytes_max: usize,
    /// Allowed keep alive range, in seconds.
    pub(crate) keep_alive_s: (u16, u16),
    /// False if user properties are only allowed on PUBLISH.
    pub(crate) accepts_user_properties: bool,
}

impl CloudLimits {
    pub(crate) const NONE: Self = Self {
        name: "",
        qos_max: QoS::ExactlyOnce,
        rate: None,
        payload_bytes_max: usize::MAX,
        topic_bytes_max: usize::MAX,
        slashes_max: usize::MAX,
        filters_max: (100, usize::MAX),
        client_id_bytes_max: 65_535,
        keep_alive_s: (0, u16::MAX),
        accepts_user_properties: true,
    };

    /// AWS discards publishes beyond 100 per second.
    pub(crate) const AWS: Self = Self {
        name: "AWS IoT Core",
        qos_max: QoS::AtLeastOnce,
        rate: Some(90.0),
        payload_bytes_max: 128 << 10,
        topic_bytes_max: 256,
        slashes_max: 7,
        filters_max: (8, 50),
        client_id_bytes_max: 128,
        keep_alive_s: (30, 1_200),
        accepts_user_properties: false,
    };

    const EVENT_GRID: Self = Self {
        name: "Azure Event Grid",
        qos_max: QoS::AtLeastOnce,
        payload_bytes_max: 512 << 10,
        keep_alive_s: (1, 1_160),
        accepts_user_properties: false,
        ..Self::NONE
    };

    pub(crate) const IOT_HUB: Self = Self {
        name: "Azure IoT Hub",
        qos_max: QoS::AtLeastOnce,
        payload_bytes_max: 256 << 10,
        keep_alive_s: (1, 1_177),
        accepts_user_properties: false,
        ..Self::NONE
    };

    pub(crate) fn of(host: &str) -> Self {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let ends = |ends: &[&str]| ends.iter().any(|end| host.ends_with(end));
        if host.contains(".iot.") && ends(&[".amazonaws.com", ".amazonaws.com.cn", ".api.aws"]) {
            Self::AWS
        } else if ends(&[".eventgrid.azure.net"]) {
            Self::EVENT_GRID
        } else if ends(&[".azure-devices.net", ".azure-devices.cn", ".azure-devices.us"]) {
            Self::IOT_HUB
        } else {
            Self::NONE
        }
    }

    /// Returns the reason why this message would make the remote disconnect, if any.
    pub(crate) fn objection(&self, topic: &str, payload_bytes: usize) -> Option<String> {
        let Self { name, payload_bytes_max, topic_bytes_max, slashes_max, .. } = *self;
        if name.is_empty() {
            return None;
        }
        // Basic Ingest and shadow prefixes don't count toward the limit.
        let is_deep = !topic.starts_with("$aws/") && topic.matches('/').count() > slashes_max;
        if payload_bytes > payload_bytes_max {
            Some(format!("payload of {payload_bytes} bytes exceeds the {name} limit of {payload_bytes_max} bytes"))
        } else if is_deep || topic.len() > topic_bytes_max {
            Some(format!("topic exceeds the {name} limit of {topic_bytes_max} bytes or {slashes_max} slashes"))
        } else {
            None
        }
    }
}

/// Returns a shared access signature for an Azure IoT Hub device, or `None` if the key is not valid base64.
pub(crate) fn sas_token(host: &str, device: &str, key: &str, unix_s: u64) -> Option<String> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(key).ok()?);
    let resource = percent_encoded(&format!("{host}/devices/{device}"), "");
    let expiry = unix_s + TOKEN_S;
    let signature = BASE64_STANDARD.encode(hmac::sign(&key, format!("{resource}\n{expiry}").as_bytes()));
    Some(format!("SharedAccessSignature sr={resource}&sig={}&se={expiry}", percent_encoded(&signature, "")))
}

/// Percent-encodes everything except the unreserved characters of RFC 3986 and those in `kept`.
pub(crate) fn percent_encoded(text: &str, kept: &str) -> String {
    text.bytes().fold(String::new(), |mut all, byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.as_bytes().contains(&byte) {
            all.push(byte.into());
        } else {
            let _ = write!(all, "%{byte:02X}");
        }
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cloud_is_detected_by_hostname() {
        assert_eq!(CloudLimits::of("a1b2-ats.iot.eu-west-1.amazonaws.com"), CloudLimits::AWS);
        assert_eq!(CloudLimits::of("ec2-1.compute.amazonaws.com"), CloudLimits::NONE);
        assert_eq!(CloudLimits::of("ns.westeurope-1.ts.eventgrid.azure.net"), CloudLimits::EVENT_GRID);
        assert_eq!(CloudLimits::of("Hub.Azure-Devices.net."), CloudLimits::IOT_HUB);
        assert!(CloudLimits::AWS.objection("1/2/3/4/5/6/7/8", 128 << 10).is_none());
        assert!(CloudLimits::AWS.objection("1/2/3/4/5/6/7/8/9", 0).unwrap().contains("7 slashes"));
    }

    /// The expected token was computed with Python's `hmac`, following Azure's documentation.
    #[test]
    fn sas_token_matches_azure_reference() {
        let token = sas_token("hub.azure-devices.net", "van-17", "c2VjcmV0", 1_000).unwrap();
        assert_eq!(
            token,
            "SharedAccessSignature sr=hub.azure-devices.net%2Fdevices%2Fvan-17&\
             sig=ndk5rqrOAvS1XAQZ1xA6TBXBbkuePrVW%2Bxq1W5YN%2BCs%3D&se=87400"
        );
    }
}
