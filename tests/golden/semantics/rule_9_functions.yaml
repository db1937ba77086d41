# Rule 9. Expressions can call range, sum, min, max, avg and size. They can read params, item, matrix, tasks.*.state,
# tasks.*.attempts and run.*.
document:
  name: calc
  params:
    n: 3
    tag: {type: string, required: true}
  tasks:
    many: {run: work, foreach: "${{ range(params.n) }}", outputs: {x: int}, env: {I: "${{ item }}"}}
    stats:
      run: work
      needs: [many]
      when: sum(tasks.many.outputs.x) == 60 && size(tasks.many.outputs.x) == params.n
      env:
        MIN: ${{ min(tasks.many.outputs.x) }}
        MAX: ${{ max(tasks.many.outputs.x) }}
        AVG: ${{ avg(tasks.many.outputs.x) }}
        MANY: ${{ tasks.many.state }} after ${{ tasks.many.attempts }}
        RUN: ${{ run.handle }} ${{ run.name }} ${{ run.project }} ${{ run.id }} ${{ run.attempt }}
        TAG: ${{ params.tag }}
    grid: {run: work, matrix: {a: [1, 2], b: [u, v]}, env: {AB: "${{ matrix.a }}${{ matrix.b }}"}}
scenario:
  params: {tag: nightly}
  replicas:
    many[0]: {outputs: {x: "10"}}
    many[1]: {outputs: {x: "20"}}
    many[2]: {outputs: {x: "30"}}

expected:
      0.000  accepted as calc.1
      0.000  started
      0.000  many is ready with 3 items
      0.000  grid is ready with 4 items
      0.000  many[0]#1 admitted to n1
      0.000  many[1]#1 admitted to n1
      0.000  many[2]#1 admitted to n1
      0.000  grid[0]#1 admitted to n1
      0.000  grid[1]#1 admitted to n1
      0.000  grid[2]#1 admitted to n1
      0.000  grid[3]#1 admitted to n1
      0.000  many[0]#1 launching with I=0
      0.000  many[1]#1 launching with I=1
      0.000  many[2]#1 launching with I=2
      0.000  grid[0]#1 launching with AB=1u
      0.000  grid[1]#1 launching with AB=1v
      0.000  grid[2]#1 launching with AB=2u
      0.000  grid[3]#1 launching with AB=2v
      0.100  many[0]#1 running
      0.100  many[1]#1 running
      0.100  many[2]#1 running
      0.100  grid[0]#1 running
      0.100  grid[1]#1 running
      0.100  grid[2]#1 running
      0.100  grid[3]#1 running
      1.100  many[0]#1 ended as succeeded
      1.100  many[0]#1 succeeded
      1.100  many[1]#1 ended as succeeded
      1.100  many[1]#1 succeeded
      1.100  many[2]#1 ended as succeeded
      1.100  many[2]#1 succeeded
      1.100  many succeeded
      1.100  stats is ready with 1 item
      1.100  stats[0]#1 admitted to n1
      1.100  stats[0]#1 launching with MIN=10, MAX=30, AVG=20.0, MANY=succeeded after 1, RUN=calc.1 calc default 1 1, TAG=nightly
      1.100  grid[0]#1 ended as succeeded
      1.100  grid[0]#1 succeeded
      1.100  grid[1]#1 ended as succeeded
      1.100  grid[1]#1 succeeded
      1.100  grid[2]#1 ended as succeeded
      1.100  grid[2]#1 succeeded
      1.100  grid[3]#1 ended as succeeded
      1.100  grid[3]#1 succeeded
      1.100  grid succeeded
      1.200  stats[0]#1 running
      2.200  stats[0]#1 ended as succeeded
      2.200  stats[0]#1 succeeded
      2.200  stats succeeded
      2.200  succeeded

  workflow 1 succeeded
    many succeeded
    stats succeeded
    grid succeeded
