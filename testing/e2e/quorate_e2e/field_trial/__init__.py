"""The field trial: incidents in a typical deployment, judged by what they cost the bystanders.

`trial` plays the `incidents` on a `deployment`. The `workload`, which consists of `client`s, and
the `monitor` record what they see in a `ledger`. `judge` reads it, and does no I/O. `resources`
looks for leaks in long runs. `abuse` has the parts of the incidents with an abusive client. See
docs/guides/chaos-testing.md#field-trial.
"""
