//! A print spooler that keeps its labels in a durable queue.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use primer::{Browse, Node, Queue};

#[tokio::main]
async fn main() -> Result<()> {
    let node = Node::builder().data_dir("data").start().await?;
    let labels = node.queue("labels")?;

    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("add") => add(&labels, args.collect()).await?,
        Some("print") => print(&labels).await?,
        Some("status") => status(&labels, &node.dead_letters("labels")?).await,
        _ => bail!("usage: spooler add LABEL... | print | status"),
    }

    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

async fn add(labels: &Queue, contents: Vec<String>) -> Result<()> {
    for text in contents {
        labels.push(text.clone()).await?;
        println!("queued {text}");
    }
    Ok(())
}

async fn print(labels: &Queue) -> Result<()> {
    let mut consumer = labels.consume(1)?;
    while labels.info().messages > 0 {
        let label = consumer.next().await.context("the node has stopped")?;
        let receipt = match send_to_printer(label.text().unwrap_or_default()) {
            Ok(()) => label.ack()?,
            Err(reason) => label.reject(reason)?,
        };
        receipt.durable().await?;
    }
    Ok(())
}

async fn status(labels: &Queue, dead_letters: &Queue) {
    println!("waiting: {}", labels.info().messages);
    for letter in dead_letters.browse(&Browse::default()).await.messages {
        let text = letter.envelope.text().unwrap_or_default();
        let reason = letter.envelope.reject_reason().unwrap_or_default();
        println!("rejected: {text} ({reason})");
    }
}

/// Stands in for a printer. Crashes at the label named in `CRASH_AT`.
fn send_to_printer(text: &str) -> Result<()> {
    ensure!(text.len() <= 12, "too long for a label");
    if std::env::var("CRASH_AT").is_ok_and(|label| label == text) {
        println!("crashing at {text}");
        std::process::abort();
    }
    println!("printed {text}");
    Ok(())
}
