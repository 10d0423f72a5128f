// Retries dead letters: puts each one back in its queue with an increasing delay (1m, 5m, 30m, 2h). Messages that still
// fail are moved to a separate queue for manual review.
//
// Change: the queue, the delays, and the final queue.
//
// In:  a dead letter of the queue `orders`
// Out: the same message in `orders` after a minute, with the header `rounds: 1`; after the last retry it goes to
//      `orders-failed`
//
// Every consumer group of the queue receives the message again. An invalid `rounds` header is treated as 0. Dead-letter
// queues have no dead-letter queue of their own, so if this rule fails, it retries for a day.

let queue = "orders";
let waits = ["1m", "5m", "30m", "2h"];
let end = "orders-failed";
let options = #{ may_loop: true, on_error: "retry", retries: 288, retry_delay: "5m" };

rule("dead-letters-again", "$dead/" + queue, options, |msg| {
    let rounds = msg.header("rounds") ?? "";
    let rounds = if regex_is_match(rounds, "^[0-9]{1,3}$") { parse_int(rounds) } else { 0 };
    if rounds >= waits.len() {
        enqueue(end, msg);
        return ok;
    }
    msg.set_header("rounds", rounds + 1);
    enqueue(queue, msg, #{ delay: waits[rounds] });
    ok
});
