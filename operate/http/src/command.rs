//! Commands of the node. Reading an answer into a type keeps the answer equal to its schema.

use primer::{Node, face::Fields};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{error::ApiError, limits::BODY_BYTES_MAX};

pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Node,
    name: &str,
    command: &str,
    fields: Value,
) -> Result<T, ApiError> {
    let handler =
        node.backend().commands(name).ok_or_else(|| ApiError::missing(format!("this broker runs without {name}")))?;
    let fields = Fields::new(serde_json::from_value(fields).map_err(ApiError::internal)?);
    let data = handler.carry_out(command, fields, BODY_BYTES_MAX).await?;
    serde_json::from_value(data).map_err(ApiError::internal)
}
