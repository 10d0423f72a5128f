// Change this file while the demo runs. The nodes load it within seconds, and keep the old rule if it has an error.

rule("everything", "#", |msg| {
    enqueue("jobs", msg);
    ok
});
