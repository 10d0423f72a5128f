//! A print spooler that keeps its labels in a durable queue.

use std::time::Duration;

use anyhow::{Result, bail};
use primer::{Browse, Job, JobError, Node, Queue, TypedQueue};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Label {
    text: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    let node = Node::builder().data_dir("data").start().await?;
    let labels = node.queue("labels")?.typed::<Label>();

    let mut args = std::env::args().skip(1);
    match args.next().as_deref() {
        Some("add") => add(&labels, args.collect()).await?,
        Some("print") => labels.worker().stop_when_empty().run(print).await?,
        Some("status") => status(labels.untyped(), &node.dead_letters("labels")?).await?,
        _ => bail!("usage: spooler add LABEL... | print | status"),
    }

    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

async fn add(labels: &TypedQueue<Label>, lines: Vec<String>) -> Result<()> {
    for text in lines {
        let label = Label { text };
        labels.push(&label).await?;
        println!("queued {}", label.text);
    }
    Ok(())
}

/// Stands in for a printer. Crashes on the label named in `CRASH_AT`, and jams once at the one named in `JAM_AT`.
async fn print(job: Job<Label>) -> Result<(), JobError> {
    let text = &job.data.text;
    let is_named_in = |variable| std::env::var(variable).is_ok_and(|label| label == *text);
    if text.len() > 12 {
        return Err(JobError::permanent("too long for a label"));
    }
    if is_named_in("CRASH_AT") {
        println!("crashing on {text}");
        std::process::abort();
    }
    if is_named_in("JAM_AT") && job.attempt() == 1 {
        println!("jammed on {text}");
        return Err("paper jam".into());
    }
    println!("printed {text}");
    Ok(())
}

async fn status(labels: &Queue, dead_letters: &Queue) -> Result<()> {
    println!("waiting: {}", labels.info().messages);
    for letter in dead_letters.browse(&Browse::default()).await.messages {
        let label: Label = letter.envelope.json()?;
        let reason = letter.envelope.reject_reason().unwrap_or_default();
        println!("rejected: {} ({reason})", label.text);
    }
    Ok(())
}
