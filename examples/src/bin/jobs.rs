//! Job queue: a worker runs three jobs at a time. A failed job is retried and eventually becomes a dead letter. A
//! second queue shows how a job can return a result to the caller.

use std::time::Duration;

use primer::{Browse, Definition, Job, JobError, Message, Node, Queue};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Task {
    Print { page: u32 },
    Divide { dividend: i64, divisor: i64 },
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let node = Node::builder().start().await?;
    let retries =
        Definition { max_deliveries: 3, retry_delay: Some(Duration::from_millis(20)), ..Definition::default() };
    let jobs = node.create_queue("jobs", retries)?.typed::<Task>();

    // Fire-and-forget jobs. When `push` returns, the queue has stored the job.
    for page in 1..=6 {
        jobs.push(&Task::Print { page }).await?;
    }
    jobs.push_with(&Task::Print { page: 0 }, |message| message.priority(9)).await?;
    jobs.push(&Task::Divide { dividend: 1, divisor: 0 }).await?;
    jobs.worker().concurrency(3).stop_when_empty().run(work).await?;

    for seen in node.dead_letters("jobs")?.browse(&Browse::default()).await.messages {
        let why = seen.envelope.dead_letter().map_or("", |letter| letter.reason);
        println!("dead letter: {} ({why})", seen.envelope.text().unwrap_or_default());
    }

    // A job with a result: `call` waits for the reply.
    let sums = node.queue("sums")?;
    let adder = tokio::spawn(add(sums.clone()));
    let answer = sums.call(Message::json(&[19, 23])?, Duration::from_secs(5)).await?;
    println!("19 + 23 = {}", answer.json::<i64>()?);

    node.shutdown(Duration::from_secs(5)).await;
    adder.await?
}

async fn work(job: Job<Task>) -> Result<(), JobError> {
    match job.data {
        Task::Print { page } => {
            println!("print page {page}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Task::Divide { dividend, divisor } => {
            let Some(quotient) = dividend.checked_div(divisor) else {
                println!("division failed on attempt {}", job.attempt());
                return Err("division by zero".into());
            };
            println!("{dividend} / {divisor} = {quotient}");
        }
    }
    Ok(())
}

/// Replies to calls until the node stops. Unlike a worker, a consumer settles each message itself.
async fn add(sums: Queue) -> anyhow::Result<()> {
    let mut calls = sums.consume(1)?;
    while let Some(call) = calls.next().await {
        match call.json::<Vec<i64>>() {
            Ok(numbers) => call.reply(numbers.iter().sum::<i64>().to_string())?,
            Err(error) => call.reject(error)?,
        };
    }
    Ok(())
}
