"""The storage format version, and the procedure for schema migrations from earlier versions.

Format versions:

1. All nodes are stored in one row, `nodes`.
2. Each node has a row, `inventory/NAME`, and the `nodes` row counts updates. The events `NodesUpdated` and
   `ReplicaMoved` are added. A task that starts over records the round (`since_round`), which invalidates its older item
   rows. A retry of many items does not list them in its event (`WorkflowReopened.later`).
3. Cached results are stored as `result/KEY`, and items can succeed without an attempt (`ResultKept`, `InputsRead`).
   Tasks can wait for approval (`ApprovalAsked`, `TaskApproved`). Rows in format 2 need no migration.

A new field in a row or event does not need a new format, provided that it comes last and has a default. Increase
`FORMAT` only if an older release could not read the data or would misread it. If existing rows must be rewritten:

1. Make `State.load` read both formats and record that it found old rows.
2. Make `handlers.launch.recovered`, the first handler in a leader term, emit an event that rewrites the old rows.

A migration is therefore an ordinary atomic commit, the first of a leader term. Only the leader can write it, and the
previous leader is fenced off. If the daemon dies before the commit is durable, the next leader repeats the migration.
The event log is never rewritten, so old events must stay readable.

A store (`ports.Store`) saves `Batch.format` in the commit's transaction if it is higher than the stored version. It
refuses to open a database whose version is higher than `FORMAT`, so an older release exits with a clear error instead
of damaging the data. This version does not cover a store's table layout.
"""

FORMAT = 3
