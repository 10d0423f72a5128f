//! Collects and encodes the values for one scrape.

use axum::{
    http::{
        HeaderMap,
        header::{ACCEPT, CONTENT_TYPE},
    },
    response::{IntoResponse, Response},
};
use primer_broker::Histogram;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text, text},
    metrics::MetricType,
    registry::Registry,
};

use crate::error::ApiError;

#[derive(Debug)]
pub(crate) enum Sample {
    Count(u64),
    Real(f64),
    Times(Box<Histogram>),
}

impl From<u64> for Sample {
    fn from(count: u64) -> Self {
        Self::Count(count)
    }
}

/// The series that share a metric name. A `_total` suffix marks a counter.
#[derive(Debug)]
pub(crate) struct MetricFamily {
    name: String,
    help: String,
    series: Vec<(Vec<(&'static str, String)>, Sample)>,
}

#[derive(Debug, Default)]
pub(crate) struct Scrape(Vec<MetricFamily>);

impl MetricFamily {
    pub(crate) fn add(&mut self, labels: &[(&'static str, &str)], sample: impl Into<Sample>) {
        self.series.push((labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect(), sample.into()));
    }

    pub(crate) fn by(
        &mut self,
        label: &'static str,
        all: impl IntoIterator<Item = (impl AsRef<str>, impl Into<Sample>)>,
    ) {
        all.into_iter().for_each(|(value, sample)| self.add(&[(label, value.as_ref())], sample));
    }
}

impl Scrape {
    /// Starts a new family, or continues the last one if it has the same name.
    pub(crate) fn family(&mut self, name: &str, help: &str) -> &mut MetricFamily {
        let family = self.0.pop_if(|last| last.name == name).unwrap_or_else(|| MetricFamily {
            name: name.to_owned(),
            help: help.to_owned(),
            series: Vec::new(),
        });
        self.0.push_mut(family)
    }

    /// Encodes the response in Prometheus text format 0.0.4, or as OpenMetrics if the request accepts it.
    pub(crate) fn respond(self, request: &HeaderMap) -> Result<Response, ApiError> {
        let mut registry = Registry::default();
        let mut body = String::new();
        registry.register_collector(Box::new(self));
        let kind = if request
            .get(ACCEPT)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|all| all.contains("application/openmetrics-text"))
        {
            text::encode(&mut body, &registry).map(|()| "application/openmetrics-text; version=1.0.0; charset=utf-8")
        } else {
            prometheus_text::encode(&mut body, &registry).map(|()| "text/plain; version=0.0.4; charset=utf-8")
        };
        Ok(([(CONTENT_TYPE, kind.map_err(ApiError::internal)?)], body).into_response())
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        for MetricFamily { name, help, series } in &self.0 {
            // mosquitto's `broker_clients_total` is a gauge.
            let counter = name.strip_suffix("_total").filter(|_| !name.starts_with("broker_"));
            let kind = match series.first() {
                Some((_, Sample::Times(_))) => MetricType::Histogram,
                _ if counter.is_some() => MetricType::Counter,
                _ => MetricType::Gauge,
            };
            let mut family = encoder.encode_descriptor(counter.unwrap_or(name), help, None, kind)?;
            for (labels, sample) in series {
                if labels.is_empty() {
                    sample.encode(&mut family, counter.is_some())?;
                } else {
                    sample.encode(&mut family.encode_family(labels)?, counter.is_some())?;
                }
            }
        }
        Ok(())
    }
}

impl Sample {
    fn encode(&self, encoder: &mut MetricEncoder<'_>, is_counter: bool) -> std::fmt::Result {
        match self {
            Self::Count(count) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(count, None),
            Self::Real(real) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(real, None),
            Self::Count(count) => encoder.encode_gauge(&i64::try_from(*count).unwrap_or(i64::MAX)),
            Self::Real(real) => encoder.encode_gauge(real),
            Self::Times(times) => {
                let ends = (0..times.buckets.len() - 1).map(|power| f64::from(1 << power) / 1e6).chain([f64::MAX]);
                encoder.encode_histogram::<NoLabelSet>(
                    times.sum_us as f64 / 1e6,
                    times.buckets.iter().sum(),
                    &ends.zip(times.buckets).collect::<Vec<_>>(),
                    None,
                )
            }
        }
    }
}
