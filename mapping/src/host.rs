//! The environment that a host application provides to its rules: limits, lookup tables, and its own functions, types
//! and modules.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use rhai::Engine;

use crate::{engine::Engines, limits::Limits, lookup::LookupTables, message::RuleStage};

pub(crate) type EngineRegistration = Arc<dyn Fn(&mut Engine) + Send + Sync>;

/// The environment that a host application provides to its rules.
///
/// This example registers custom functions and a type to decode the registers published by a Modbus gateway:
///
/// ```
/// use primer_mapping::{Host, rhai::{Blob, EvalAltResult}};
///
/// /// Registers of Modbus: 16 bits each, the high byte first.
/// #[derive(Debug, Clone)]
/// struct Registers(Vec<u16>);
///
/// impl Registers {
///     fn read(bytes: Blob) -> Result<Self, Box<EvalAltResult>> {
///         if bytes.len() % 2 != 0 {
///             return Err(format!("{} bytes are not registers of 2 bytes", bytes.len()).into());
///         }
///         Ok(Self(bytes.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]])).collect()))
///     }
///
///     fn at(&mut self, index: i64) -> Result<i64, Box<EvalAltResult>> {
///         let register = usize::try_from(index).ok().and_then(|index| self.0.get(index));
///         Ok(i64::from(*register.ok_or_else(|| format!("there is no register {index}"))?))
///     }
///
///     /// A float is in two registers.
///     fn float(&mut self, index: i64) -> Result<f64, Box<EvalAltResult>> {
///         let (high, low) = (self.at(index)? as u32, self.at(index.saturating_add(1))? as u32);
///         Ok(f64::from(f32::from_bits(high << 16 | low)))
///     }
/// }
///
/// let host = Host::new().register(|engine| {
///     engine
///         .register_type_with_name::<Registers>("Registers")
///         .register_fn("registers", Registers::read)
///         .register_get("count", |registers: &mut Registers| registers.0.len() as i64)
///         .register_indexer_get(Registers::at)
///         .register_fn("float", Registers::float);
/// });
///
/// let script = r#"
///     rule("boiler", "plc/boiler/raw", |msg| {
///         let plc = registers(msg.payload);
///         publish("plc/boiler", #{ celsius: round(plc.float(0), 1), pumps: plc[2], registers: plc.count });
///         ok
///     });
/// "#;
/// let rules = Ruleset::load(&host, &[("boiler.rhai", script)]).expect("is a valid file");
/// # use primer_mapping::{CallOptions, MessageContent, Msg, RuleState, Ruleset};
///
/// let payload: &[u8] = &[0x42, 0xab, 0x33, 0x33, 0x00, 0x02];
/// let message = Msg::new(MessageContent { topic: "plc/boiler/raw".into(), payload: payload.into(), ..MessageContent::default() });
/// let called = rules.rules()[0].call(&message, &mut RuleState::new(0, 0), CallOptions::default());
/// let made = &called.outputs[0].message.content().payload;
/// assert_eq!(made[..], br#"{"celsius":85.6,"pumps":2,"registers":3}"#[..]);
/// ```
#[derive(Clone)]
pub struct Host {
    group: Limits,
    ingress: Limits,
    tables: Arc<LookupTables>,
    registrations: Vec<EngineRegistration>,
    /// Built on first use and then shared by all loads, because building the engines takes milliseconds.
    engines: OnceLock<Arc<Engines>>,
}

impl Default for Host {
    fn default() -> Self {
        Self::new()
    }
}

impl Host {
    /// Creates an environment with [`Limits::QUEUED`] and [`Limits::INGRESS`], and no custom functions.
    #[must_use]
    pub fn new() -> Self {
        Self {
            group: Limits::QUEUED,
            ingress: Limits::INGRESS,
            tables: Arc::default(),
            registrations: Vec::new(),
            engines: OnceLock::new(),
        }
    }

    /// Sets the limits for a stage's rules.
    #[must_use]
    pub fn limits(mut self, stage: RuleStage, limits: Limits) -> Self {
        match stage {
            RuleStage::Queued => self.group = limits,
            RuleStage::Ingress => self.ingress = limits,
        }
        self.engines = OnceLock::new();
        self
    }

    /// Sets the tables used by the `lookup` script function.
    #[must_use]
    pub fn lookups(mut self, tables: Arc<LookupTables>) -> Self {
        self.tables = tables;
        self.engines = OnceLock::new();
        self
    }

    /// Registers functions, types and modules. `registration` is called once per engine and must behave the same each
    /// time. If a function panics, the message fails. A function that never returns blocks its thread, because Rhai
    /// cannot interrupt it.
    #[must_use]
    pub fn register(mut self, registration: impl Fn(&mut Engine) + Send + Sync + 'static) -> Self {
        self.registrations.push(Arc::new(registration));
        self.engines = OnceLock::new();
        self
    }

    /// Returns the limits for a stage.
    #[must_use]
    pub fn limits_of(&self, stage: RuleStage) -> &Limits {
        match stage {
            RuleStage::Queued => &self.group,
            RuleStage::Ingress => &self.ingress,
        }
    }

    pub(crate) fn engines(&self) -> &Arc<Engines> {
        self.engines.get_or_init(|| Arc::new(Engines::new(self)))
    }

    pub(crate) fn tables(&self) -> &Arc<LookupTables> {
        &self.tables
    }

    pub(crate) fn registrations(&self) -> &[EngineRegistration] {
        &self.registrations
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("group", &self.group)
            .field("ingress", &self.ingress)
            .field("registrations", &self.registrations.len())
            .finish_non_exhaustive()
    }
}
