"""The rules for a workflow's values that both the compiler and the core apply.

The compiler applies a rule to a literal in the workflow file. The core applies the same rule to the value of an
expression, which it knows only at run time. A rule that only the compiler needs belongs in `ffd.compiler`.

    scalars, param_values, locations     durations, sizes and names; parameters; URIs and directories
    item_requests, gpu_names             resources that differ between items; which GPUs a name matches
    task_expressions, cache_arguments    what a task's expressions read, and what its cache key covers
    command_text, shell                  a task's command as text, and how a position in a script is quoted
    script_values, arithmetic            keep the value of an expression from running as shell code
    rewriting                            the expressions and labels of a sub-workflow's copies
    limits                               the limits of a workflow file
"""
