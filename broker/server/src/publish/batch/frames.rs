//! Frames shared by a burst's subscribers.

use primer_mqtt::{
    Version,
    codec::{packet::QoS, publish::PublishFrame},
};

use crate::{limits::SHARED_FRAME_BYTES_MAX, publication::Burst};

/// A burst's QoS 0 frames, concatenated. They are encoded lazily, once per protocol version.
#[derive(Debug, Default)]
pub(crate) struct SharedFrames {
    v3: Vec<u8>,
    v5: Vec<u8>,
    /// Upper bound on the length of each frame.
    frame_bytes_max: usize,
    payload_bytes: usize,
}

impl SharedFrames {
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

    /// Returns an upper bound on the length of each frame in the burst.
    pub(crate) fn frame_bytes_max(&mut self, burst: Burst<'_, '_>) -> usize {
        if self.frame_bytes_max == 0 {
            for publication in burst.iter() {
                // fixed header 5, topic length 2, properties length 4, expiry 5
                let bytes = publication.topic.len() + publication.forward.len() + publication.payload.len() + 16;
                self.frame_bytes_max = self.frame_bytes_max.max(bytes);
                self.payload_bytes += publication.payload.len();
            }
        }
        self.frame_bytes_max
    }

    /// Returns the total payload bytes in all frames. Only valid after calling [`Self::frame_bytes_max`].
    pub(crate) const fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    pub(crate) fn frames(&mut self, version: Version, burst: Burst<'_, '_>) -> &[u8] {
        let frames = if version.is_v5() { &mut self.v5 } else { &mut self.v3 };
        if frames.is_empty() {
            for publication in burst.iter() {
                PublishFrame {
                    dup: false,
                    qos: QoS::AtMostOnce,
                    retain: publication.shared_retain,
                    topic: publication.topic,
                    packet_id: None,
                    topic_alias: None,
                    expiry: publication.expiry_s,
                    subscription_ids: &[],
                    forward: publication.forward,
                    payload: publication.payload,
                }
                .encode(version, frames);
            }
        }
        frames
    }
}
