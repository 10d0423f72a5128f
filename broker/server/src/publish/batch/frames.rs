//! Frames that the subscribers of a burst share.

use primer_mqtt::{
    Version,
    codec::{packet::QoS, publish::PublishFrame},
};

use crate::{limits::SHARED_FRAME_BYTES_MAX, publication::Burst};

/// QoS 0 frames of a burst, one after another. The first subscriber with a protocol version causes the encoding for
/// that version.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    v3: Vec<u8>,
    v5: Vec<u8>,
    /// Upper limit for the length of each frame.
    frame_bytes_max: usize,
    payload_bytes: usize,
}

impl Frames {
    pub(super) fn clear(&mut self) {
        for frames in [&mut self.v3, &mut self.v5] {
            frames.clear();
            if frames.capacity() > SHARED_FRAME_BYTES_MAX {
                *frames = Vec::new();
            }
        }
        self.frame_bytes_max = 0;
        self.payload_bytes = 0;
    }

    /// Returns an upper limit for the length of each frame of the burst.
    pub(crate) fn frame_bytes_max(&mut self, burst: Burst<'_, '_>) -> usize {
        if self.frame_bytes_max == 0 {
            for one in burst.iter() {
                // fixed header 5, topic length 2, properties length 4, expiry 5
                let bytes = one.topic.len() + one.forward.len() + one.payload.len() + 16;
                self.frame_bytes_max = self.frame_bytes_max.max(bytes);
                self.payload_bytes += one.payload.len();
            }
        }
        self.frame_bytes_max
    }

    /// Returns the payload bytes of all frames. Valid after a call of [`Self::frame_bytes_max`].
    pub(crate) const fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    pub(crate) fn frames(&mut self, version: Version, burst: Burst<'_, '_>) -> &[u8] {
        let frames = if version.is_v5() { &mut self.v5 } else { &mut self.v3 };
        if frames.is_empty() {
            for one in burst.iter() {
                PublishFrame {
                    dup: false,
                    qos: QoS::AtMostOnce,
                    retain: one.shared_retain,
                    topic: one.topic,
                    packet_id: None,
                    topic_alias: None,
                    expiry: one.expiry_s,
                    subscription_ids: &[],
                    forward: one.forward,
                    payload: one.payload,
                }
                .encode(version, frames);
            }
        }
        frames
    }
}
