# In a fan-out, `foreach` is the outermost loop and the last matrix key varies fastest. The items start in that order,
# at most two at a time.
document:
  tasks:
    cell:
      run: work
      foreach: [p, q]
      matrix: {x: [1, 2], y: [u, v]}
      max_parallel: 2
      env: {CELL: "${{ item }}${{ matrix.x }}${{ matrix.y }}"}

expected:
      0.000  accepted as demo.1
      0.000  started
      0.000  cell is ready with 8 items
      0.000  cell[0]#1 admitted to n1
      0.000  cell[1]#1 admitted to n1
      0.000  cell[0]#1 launching with CELL=p1u
      0.000  cell[1]#1 launching with CELL=p1v
      0.100  cell[0]#1 running
      0.100  cell[1]#1 running
      1.100  cell[0]#1 ended as succeeded
      1.100  cell[0]#1 succeeded
      1.100  cell[2]#1 admitted to n1
      1.100  cell[2]#1 launching with CELL=p2u
      1.100  cell[1]#1 ended as succeeded
      1.100  cell[1]#1 succeeded
      1.100  cell[3]#1 admitted to n1
      1.100  cell[3]#1 launching with CELL=p2v
      1.200  cell[2]#1 running
      1.200  cell[3]#1 running
      2.200  cell[2]#1 ended as succeeded
      2.200  cell[2]#1 succeeded
      2.200  cell[4]#1 admitted to n1
      2.200  cell[4]#1 launching with CELL=q1u
      2.200  cell[3]#1 ended as succeeded
      2.200  cell[3]#1 succeeded
      2.200  cell[5]#1 admitted to n1
      2.200  cell[5]#1 launching with CELL=q1v
      2.300  cell[4]#1 running
      2.300  cell[5]#1 running
      3.300  cell[4]#1 ended as succeeded
      3.300  cell[4]#1 succeeded
      3.300  cell[6]#1 admitted to n1
      3.300  cell[6]#1 launching with CELL=q2u
      3.300  cell[5]#1 ended as succeeded
      3.300  cell[5]#1 succeeded
      3.300  cell[7]#1 admitted to n1
      3.300  cell[7]#1 launching with CELL=q2v
      3.400  cell[6]#1 running
      3.400  cell[7]#1 running
      4.400  cell[6]#1 ended as succeeded
      4.400  cell[6]#1 succeeded
      4.400  cell[7]#1 ended as succeeded
      4.400  cell[7]#1 succeeded
      4.400  cell succeeded
      4.400  succeeded

  workflow 1 succeeded
    cell succeeded
