"""The stored format: its number, and how what an earlier one stored becomes this one.

    1   all nodes in one row (`nodes`)
    2   a row for each node (`inventory/NAME`; `nodes` counts updates); events NodesUpdated and ReplicaMoved; a task
        that starts over has a round (`since_round`), and rows of its items from before it are void; a retry of many
        items is an event that does not name them (`WorkflowReopened.later`)
    3   known results (`result/KEY`; events ResultKept and InputsRead), and items that succeed without an attempt; tasks
        that wait for an approval (events ApprovalAsked and TaskApproved); rows of format 2 stay as they are

New fields of rows and events are no new format: they come last and have defaults. A new number is for what an earlier
version could not read, or would read wrongly. To add one whose rows must be written anew:

1. `State.load` reads the rows of both formats, and notes that they are old.
2. `launch.recovered`, the first that happens in a term, emits an event for old rows. Applying it writes them anew.

So a migration is an ordinary commit, the first of a term: whole or not at all, and only by who leads. Killed before it
is durable, it begins again; whoever led before is fenced. The event log is never rewritten: old events stay readable.

What a store does for this (`ports.Store`): it keeps `Batch.format` in the transaction of the commit, when that is
higher than the number it has, and refuses to open a database whose number is higher than FORMAT. So an earlier version
stops with words for the operator, and does no harm. Never here: how a store lays out its tables.
"""

FORMAT = 3
