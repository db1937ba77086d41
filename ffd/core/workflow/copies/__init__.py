"""The copies of sub-workflows at run time. `compiler.subworkflows` compiles them.

Start with `subworkflows`. If a task computes the list of copies, `computed_lists` evaluates the list, and
`computed_copies` adds the copies to the graph.
"""
