# Programs that are hard to run as they were submitted. `edited_projects.Program` describes the fields.
pytest:
  command: python -m pytest -q -s
  needs_tools: true
  edit: sed -i 's/K = 1/K = 1000/' m.py; sed -i 's/== 2$/== 2000/' test_m.py
  again: true
  files:
    test_m.py: |
      import m
      def test_a():
          print('RESULT', m.f(2))
          assert m.f(2) == 2
    .gitignore: ''
pytestnew:
  command: python -m pytest -q -s
  needs_tools: true
  edit: 'echo ''def g(): return 3'' >> m.py; printf ''from m import g\ndef test_g(): assert g() == 3\n'' > test_g.py'
  files:
    test_m.py: |
      import m
      def test_a():
          print('RESULT', m.f(2))
    .gitignore: ''
mp:
  command: python main.py
  edit: sed -i 's/K = 1/K = 1000/' m.py; sed -i 's/J = 1/J = 50/' main.py
  files:
    main.py: |
      import multiprocessing as mp, m
      J = 1
      def w(x): return m.f(x) + J
      if __name__ == '__main__':
          for how in ('spawn', 'forkserver', 'fork'):
              with mp.get_context(how).Pool(1) as p: print('RESULT', how, p.map(w, [2]))
    .gitignore: ''
joblib:
  command: python main.py
  needs_tools: true
  edit: sed -i 's/K = 1/K = 1000/' m.py; sed -i 's/x + 1/x + 77/' m.py
  files:
    m.py: |
      K = 1
      def f(x):
          return K * x
      def slow(x):
          return x + 1
    main.py: |
      import joblib, m
      mem = joblib.Memory('jc', verbose=0)
      print('RESULT', joblib.Parallel(2)(joblib.delayed(m.f)(i) for i in (1, 2)), mem.cache(m.slow)(1))
    .gitignore: ''
numba:
  command: python main.py
  needs_tools: true
  edit: sed -i 's/0.5/0.25/' m.py
  again: true
  files:
    m.py: |
      import numba
      @numba.njit(cache=True)
      def f(x):
          return 0.5 * x
    main.py: |
      import m
      print('RESULT', m.f(2.0))
    .gitignore: ''
inspect:
  command: python main.py
  edit: 'sed -i ''1i # one\n# two'' m.py; sed -i s/old/new/ m.py'
  files:
    m.py: |
      def f():
          raise ValueError('old')
    main.py: |
      import inspect, m, traceback
      print('RESULT', repr(inspect.getsource(m.f)))
      try: m.f()
      except ValueError: print('RESULT', traceback.format_exc().splitlines()[-2].strip())
    .gitignore: ''
registry:
  command: python main.py
  edit: 'echo ''class Attn: pass'' >> models/layers.py; echo ''from .layers import Attn'' > models/vit.py'
  files:
    models/__init__.py: |
      import importlib, pkgutil
      for i in pkgutil.iter_modules(__path__): importlib.import_module(f'{__name__}.{i.name}')
    models/layers.py: "class Dense: pass\n"
    models/mlp.py: "from .layers import Dense\n"
    main.py: |
      import models
      print('RESULT', models.mlp.Dense.__name__)
    .gitignore: ''
prompt:
  command: python main.py
  edit: sed -i 's/question/task/' prompt.txt main.py
  files:
    prompt.txt: "Answer: $question\n"
    main.py: |
      import string
      print('RESULT', string.Template(open('prompt.txt').read()).safe_substitute(question='2+2').strip())
    .gitignore: ''
labels:
  command: python main.py
  edit: echo '["bird", "cat", "dog"]' > labels.json; sed -i 's/= 1/= 2/' main.py
  files:
    labels.json: '["cat", "dog"]'
    main.py: |
      import json
      POSITIVE = 1
      print('RESULT positive class is', json.load(open('labels.json'))[POSITIVE])
    .gitignore: ''
ownconfig:
  command: python main.py
  needs_tools: true
  edit: sed -i 's/0.1/0.5/' config.yaml
  files:
    config.yaml: |
      lr: 0.1
      runs: 0
    main.py: |
      import yaml
      c = yaml.safe_load(open('config.yaml'))
      c['runs'] += 1
      yaml.safe_dump(c, open('config.yaml', 'w'))
      print('RESULT', c)
    .gitignore: ''
sed:
  command: bash sweep.sh
  edit: echo '# note' >> m.py
  files:
    sweep.sh: |
      set -e
      for k in 2 3; do
        sed -i "s/^K = .*/K = $k/" m.py
        python -B -c 'import m; print("RESULT", m.f(1))'
      done
    .gitignore: ''
sedsub:
  command: python -B sweep.py
  edit: echo '# note' >> t.py
  files:
    t.py: |
      import m; print('RESULT', m.f(1))
    sweep.py: |
      import os
      for k in (2, 3):
          os.system(f"sed -i 's/^K = .*/K = {k}/' m.py")
          os.system('python -B t.py')
    .gitignore: ''
gitcmp:
  command: bash cmp.sh
  prepare: git init -q -b main; git add .; git commit -qm a; git checkout -qb idea; sed -i 's/K = 1/K = 1000/' m.py; git commit -qam b; git checkout -q main
  edit: echo x > notes.md
  files:
    t.py: |
      import m; print('RESULT', m.f(1))
    cmp.sh: |
      set -e
      for b in main idea; do
        git checkout -q $b
        python -B t.py
      done
      git checkout -q main
    .gitignore: ''
gitsha:
  known_fault: mixed
  command: python main.py
  prepare: git init -q -b main; git add .; git commit -qm K1
  edit: sed -i 's/K = 1/K = 1000/' m.py; git commit -qam K1000
  files:
    main.py: |
      import m, subprocess as s
      print('RESULT', m.K, s.getoutput('git log -1 --format=%s'), 'dirty=' + s.getoutput('git status --porcelain -uno'))
    .gitignore: ''
make:
  command: make -s
  program: make
  prepare: touch -d '1 hour ago' gen.py
  edit: echo '# note' >> t.py
  again: true
  files:
    schema.txt: "2\n"
    gen.py: "N = 1\n"
    t.py: |
      import gen; print('RESULT', gen.N)
    Makefile: "all: gen.py\n\tpython -B t.py\ngen.py: schema.txt\n\tawk '{print \"N = \" $$1}' $< > $@\n"
    .gitignore: ''
cmake:
  command: bash b.sh
  program: cmake
  edit: echo x > notes.md
  files:
    CMakeLists.txt: |
      cmake_minimum_required(VERSION 3.20)
      project(p NONE)
      configure_file(opts.py.in ${CMAKE_SOURCE_DIR}/opts.py)
    opts.py.in: "FP = @FP@\n"
    opts.py: "FP = 32\n"
    b.sh: |
      set -e
      cmake -B build -DFP=16 >/dev/null
      python -B -c 'import opts; print("RESULT", opts.FP)'
    .gitignore: ''
node:
  command: node run.js
  program: node
  files:
    t.py: |
      import m; print('RESULT', m.f(1))
    run.js: |
      require('child_process').execFileSync('python', ['t.py'], {stdio: 'inherit'})
    .gitignore: ''
nested:
  command: bash outer.sh
  edit: echo '# a comment' >> env.sh
  files:
    outer.sh: |
      set -e
      . ./env.sh
      python t.py
    env.sh: "export A=1\n"
    t.py: |
      import os; print('RESULT', os.environ['A'])
    .gitignore: ''
pythonpath:
  command: bash run.sh
  edit: cd src; sed -i 's/K = 1/K = 1000/' m.py
  files:
    src/m.py: |
      K = 1
      def f(x):
          return K * x
    t.py: |
      import m; print('RESULT', m.f(1))
    run.sh: |
      set -e
      export PYTHONPATH=src
      python t.py
    .gitignore: ''
pipinst:
  command: bash i.sh
  needs_tools: true
  edit: sed -i 's/K = 1/K = 1000/' mypkg/__init__.py
  again: true
  files:
    pyproject.toml: |
      [build-system]
      requires = ['setuptools']
      build-backend = 'setuptools.build_meta'
      [project]
      name = 'mypkg'
      version = '1'
      [tool.setuptools]
      packages = ['mypkg']
    mypkg/__init__.py: |
      K = 1
      def f(x):
          return K * x
    i.sh: |
      set -e
      rm -rf .site
      python -m pip install -q --no-index --no-build-isolation --disable-pip-version-check --target .site .
      cd .site; python -c 'import mypkg; print("RESULT", mypkg.f(1))'
    .gitignore: ''
backup:
  command: python main.py
  files:
    main.py: |
      import m, shutil, zipfile, tarfile
      shutil.copy('m.py', 'bak.txt')
      with tarfile.open('c.tar', 'w') as t: t.add('m.py')
      with zipfile.ZipFile('c.zip', 'w') as z: z.write('m.py')
      print('RESULT ran', m.K, 'copy', open('bak.txt').readline().strip(), 'zip', zipfile.ZipFile('c.zip').read('m.py')[:8], 'tar', tarfile.open('c.tar').extractfile('m.py').read()[:8])
    .gitignore: ''
nb:
  command: jupyter nbconvert --to markdown --execute --stdout --no-input --KernelManager.transport=ipc a.ipynb
  needs_tools: true
  edit: sed -i 's/K = 1/K = 1000/' m.py; sed -i 's/f(7)/f(9)/' a.ipynb
  files:
    a.ipynb: '{"cells": [{"cell_type": "code", "id": "a", "metadata": {}, "outputs": [], "execution_count": null, "source": "import m\nprint(''RESULT'', m.f(7))"}], "metadata": {"kernelspec": {"name": "python3", "display_name": "p", "language": "python"}}, "nbformat": 4, "nbformat_minor": 5}'
    .gitignore: ''
nbinplace:
  command: jupyter nbconvert --to notebook --inplace --execute --KernelManager.transport=ipc a.ipynb
  needs_tools: true
  edit: sed -i 's/f(7)/f(9)/' a.ipynb
  files:
    a.ipynb: '{"cells": [{"cell_type": "code", "id": "a", "metadata": {}, "outputs": [], "execution_count": null, "source": "import m\nprint(''RESULT'', m.f(7), file=open(''res.txt'',''w''))"}], "metadata": {"kernelspec": {"name": "python3", "display_name": "p", "language": "python"}}, "nbformat": 4, "nbformat_minor": 5}'
    .gitignore: ''
ctypes:
  command: python main.py
  program: gcc
  prepare: gcc -shared -o k.so k.c
  edit: sed -i 's|x\*s|x/s|' k.c; gcc -shared -o k.so k.c; sed -i 's/0.5/2/' main.py
  files:
    k.c: |
      double f(double x, double s){return x*s;}
    main.py: |
      import ctypes as c
      l = c.CDLL('./k.so'); l.f.restype = c.c_double
      print('RESULT', l.f(c.c_double(6), c.c_double(0.5)))
    .gitignore: ''
torch:
  command: python main.py
  needs_tools: true
  files:
    m.py: |
      K = 1
      class D:
          def __len__(s): return 2
          def __getitem__(s, i): return K * (i + 1)
    main.py: |
      import m
      if __name__ == '__main__':
          import torch
          print('RESULT', [int(x) for x in torch.utils.data.DataLoader(m.D(), num_workers=1)])
    .gitignore: ''
uvinst:
  known_fault: newer
  command: bash i.sh
  needs_tools: true
  edit: sed -i 's/K = 1/K = 1000/' mypkg/__init__.py
  again: true
  files:
    pyproject.toml: |
      [build-system]
      requires = ['setuptools']
      build-backend = 'setuptools.build_meta'
      [project]
      name = 'mypkg'
      version = '1'
      [tool.setuptools]
      packages = ['mypkg']
    mypkg/__init__.py: |
      K = 1
      def f(x):
          return K * x
    i.sh: |
      set -e
      rm -rf .site
      uv pip install -q --offline --no-cache --no-index --no-build-isolation --python $(which python) --target .site .
      cd .site; python -c 'import mypkg; print("RESULT", mypkg.f(1))'
    .gitignore: ''
editable:
  command: .v/bin/python scripts/t.py
  prepare: python -m venv --without-pip .v; echo $PWD/src > $(echo .v/lib/*/site-packages)/_mypkg.pth; cp $GATE_FILES .v/lib/*/site-packages; echo .v > .gitignore
  edit: sed -i 's/K = 1/K = 1000/' src/mypkg/__init__.py
  files:
    src/mypkg/__init__.py: |
      K = 1
      def f(x):
          return K * x
    scripts/t.py: |
      import mypkg; print('RESULT', mypkg.f(1))
    .gitignore: ''
ruff:
  command: bash f.sh
  needs_tools: true
  edit: echo x > notes.md
  files:
    m.py: |
      import os,sys
      K=1
    f.sh: |
      set -e
      ruff check -q --no-cache --fix --select F401 m.py
      python -c 'import m; print("RESULT", hasattr(m, "sys"))'
    .gitignore: ''
parent:
  command: python main.py
  prepare: mkdir ../data; echo 7 > ../data/x
  after: echo RESULT $(cat ../res)
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K, open('../data/x').read())
      open('../res', 'w').write(str(m.K))
abssaved:
  command: python main.py
  after: echo RESULT $(cat $(cat out/best) out/last)
  files:
    main.py: |
      import os, gate, m
      os.makedirs('out'); open('out/w', 'w').write(str(m.K)); open('out/best', 'w').write(os.path.abspath('out/w'))
      os.symlink(os.path.abspath('out/w'), 'out/last')
abscd:
  command: bash run.sh
  prepare: sed -i s#@ROOT@#$PWD# run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      cd @ROOT@
      python main.py
homecd:
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      cd ~/project
      python main.py
cwdname:
  command: python main.py
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K, os.path.basename(os.getcwd()))
abskey:
  command: python main.py
  prepare: mkdir out; echo "[\"$PWD/m.py\"]" > out/cache.json
  files:
    main.py: |
      import os, gate, m
      import json
      seen = json.load(open('out/cache.json'))
      print('RESULT', m.K, os.path.abspath('m.py') in seen)
hydra:
  command: python main.py
  needs_tools: true
  edit: sed -i 's/K = 1/K = 1000/' m.py; sed -i s/2/5/ conf/c.yaml
  after: echo RESULT $(cat outputs/*/*/w; ls outputs/*/*/.hydra)
  has_dated_files: true
  files:
    main.py: |
      import os, gate, m
      import hydra
      @hydra.main(version_base=None, config_path='conf', config_name='c')
      def main(c):
          open('w', 'w').write(str(c.lr * m.K)); print('RESULT', c.lr * m.K, open(hydra.utils.to_absolute_path('m.py')).readline())
      main()
    .gitignore: "outputs/\n"
    conf/c.yaml: |
      lr: 2
      hydra: {job: {chdir: true}}
gitcommit:
  command: bash run.sh
  after: echo RESULT $(git log --format=%s; git tag; git status --porcelain score.txt)
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python main.py | tee score.txt
      git add score.txt; git commit -qm score score.txt; git tag scored
gitclean:
  known_fault: mixed
  command: bash run.sh
  prepare: mkdir out; echo old > out/epoch1
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python main.py
      echo RESULT status $(git status --porcelain)
rmrf:
  command: bash run.sh
  prepare: mkdir out; echo old > out/epoch1
  after: echo RESULT $(ls out | wc -l) $(cat out/new)
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      rm -rf out; mkdir out
      python main.py | cut -c8- > out/new
rmtree:
  command: python main.py
  prepare: mkdir out; echo old > out/epoch1
  after: echo RESULT $(ls out | wc -l) $(cat out/new)
  files:
    main.py: |
      import os, gate, m
      import shutil
      shutil.rmtree('out'); os.mkdir('out'); open('out/new', 'w').write(str(m.K))
find:
  command: bash run.sh
  prepare: mkdir out; echo old > out/epoch1
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python main.py
      echo RESULT $(find out -type f | wc -l) $(tar c out | tar t | wc -l)
findlarge:
  command: bash run.sh
  prepare: mkdir out; (cd out; seq 1200 | xargs touch)
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python main.py
      echo RESULT $(find out -type f | wc -l) $(tar c out | tar t | wc -l)
keepold:
  command: bash run.sh
  prepare: mkdir out; echo old > out/epoch1
  after: echo RESULT $(cut -c1-3 before/epoch1)
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      cp -r out before
      python main.py | tee out/epoch1
rotate:
  command: bash run.sh
  prepare: mkdir out; echo old > out/epoch1
  after: echo RESULT $(ls out | wc -l) $(cat out/new) $(cat out.old/*)
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      mv out out.old; mkdir out
      python main.py | cut -c8- > out/new
resume:
  command: python main.py
  prepare: mkdir out; echo old > out/epoch1
  after: echo RESULT $(ls out | wc -l) $(cat out/new)
  files:
    main.py: |
      import os, gate, m
      n = len(os.listdir('out')); print('RESULT resumes at', n)
      open('out/t', 'w').write(str(m.K)); os.replace('out/t', 'out/new'); os.remove('out/epoch1')
livelog:
  command: python main.py
  during: echo RESULT $(cat train.log)
  files:
    main.py: |
      import os, gate, m
      f = open('train.log', 'w'); print(m.K, file=f, flush=True); gate.pause()
    train.log: "old\n"
livedir:
  command: python main.py
  during: echo RESULT $(cat runs/a/events)
  files:
    main.py: |
      import os, gate, m
      os.makedirs('runs/a'); f = open('runs/a/events', 'w'); print(m.K, file=f, flush=True); gate.pause()
tensorboard:
  command: python main.py
  needs_tools: true
  during: 'python -c "from tensorboard.backend.event_processing.event_multiplexer import EventMultiplexer as E; e = E().AddRunsFromDirectory(''runs''); e.Reload(); print(''RESULT'', {r: t[''tensors''] for r, t in e.Runs().items()})"'
  has_dated_files: true
  files:
    main.py: |
      import os, gate, m
      from tensorboard.summary import Writer
      w = Writer('runs/a'); w.add_scalar('loss', m.K, 0); w.flush(); gate.pause(); w.close()
stopfile:
  command: python main.py
  during: touch STOP
  files:
    main.py: |
      import os, gate, m
      gate.pause(); print('RESULT', m.K, os.path.exists('STOP'))
rowsqueued:
  command: python main.py
  peer: before
  after: echo RESULT $(sort results.csv)
  files:
    main.py: |
      import os, gate, m
      print(os.environ['GATE'][-1], m.K, file=open('results.csv', 'a'), flush=True); gate.pause()
    results.csv: "k\n"
rowstogether:
  command: python main.py
  peer: pause
  after: echo RESULT $(sort results.csv)
  files:
    main.py: |
      import os, gate, m
      print(os.environ['GATE'][-1], m.K, file=open('results.csv', 'a'), flush=True); gate.pause()
    results.csv: "k\n"
rowsnew:
  command: python main.py
  peer: pause
  after: echo RESULT $(sort results.csv)
  files:
    main.py: |
      import os, gate, m
      print(os.environ['GATE'][-1], m.K, file=open('results.csv', 'a'), flush=True); gate.pause()
rowsatonce:
  command: python main.py
  peer: instant
  after: echo RESULT $(sort results.csv)
  files:
    main.py: |
      import os, gate, m
      print(os.environ['GATE'][-1], m.K, file=open('results.csv', 'a'), flush=True); gate.pause()
versions:
  command: python main.py
  prepare: mkdir -p logs/version_0; touch logs/version_0/w
  peer: pause
  after: echo RESULT logs/*/*
  files:
    main.py: |
      import os, gate, m
      import glob
      d = f"logs/version_{len(glob.glob('logs/*'))}"; os.makedirs(d); open(d + '/w', 'w').write(str(m.K)); gate.pause()
    .gitignore: "logs/\n"
versionsatonce:
  command: python main.py
  prepare: mkdir -p logs/version_0; touch logs/version_0/w
  peer: instant
  after: echo RESULT logs/*/*
  files:
    main.py: |
      import os, gate, m
      import glob
      d = f"logs/version_{len(glob.glob('logs/*'))}"; os.makedirs(d); open(d + '/w', 'w').write(str(m.K)); gate.pause()
    .gitignore: "logs/\n"
sqliteatonce:
  command: python main.py
  prepare: python -c "import sqlite3; c = sqlite3.connect('s.db'); c.execute('create table t (k)'); c.execute('pragma journal_mode=wal')"
  peer: instant
  after: python -c "import sqlite3; print('RESULT', sorted(sqlite3.connect('s.db').execute('select * from t')))"
  files:
    main.py: |
      import os, gate, m
      import sqlite3
      c = sqlite3.connect('s.db', isolation_level=None); c.execute('pragma journal_mode=wal'); c.execute('insert into t values (?)', (m.K,)); gate.pause(); c.execute('insert into t values (0)'); c.close()
    .gitignore: "*.db*\n"
ignoredconf:
  command: python main.py
  edit: sed -i 's/K = 1/K = 1000/' m.py; echo 3 > local.yaml
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K * int(open('local.yaml').read()))
    .gitignore: "local.yaml\n"
    local.yaml: "2\n"
generated:
  command: python main.py
  upstream: echo 'N = 22' | tee gen.py
  files:
    main.py: |
      import os, gate, m
      import gen
      print('RESULT', m.K, gen.N)
    gen.py: "N = 1\n"
stats:
  command: python main.py
  upstream: echo 22 | tee stats.json
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K, open('stats.json').read())
    stats.json: "1\n"
sqlitetracked:
  command: python main.py
  prepare: python -c "import sqlite3; c = sqlite3.connect('s.db'); c.execute('create table t (k)'); c.execute('pragma journal_mode=wal')"
  peer: instant
  after: python -c "import sqlite3; print('RESULT', sorted(sqlite3.connect('s.db').execute('select * from t')))"
  files:
    main.py: |
      import os, gate, m
      import sqlite3
      c = sqlite3.connect('s.db', isolation_level=None); c.execute('pragma journal_mode=wal'); c.execute('insert into t values (?)', (m.K,)); gate.pause(); c.execute('insert into t values (0)'); c.close()
    .gitignore: ''
uvrun:
  command: uv run -q --offline python t.py
  needs_tools: true
  prepare: uv sync -q --offline -p $(which python)
  edit: sed -i 's/K = 1/K = 1000/' src/pk/__init__.py
  after: echo RESULT $(cat .venv/lib/*/site-packages/pk.pth)
  files:
    pyproject.toml: |
      [project]
      name = 'pk'
      version = '1'
      [build-system]
      requires = ['uv_build']
      build-backend = 'uv_build'
    src/pk/__init__.py: |
      K = 1
      def f(x):
          return K * x
    t.py: |
      import pk; print('RESULT', pk.K)
    .gitignore: ".venv\n"
torchsave:
  command: python main.py
  needs_tools: true
  prepare: python -c "import torch; torch.save(torch.tensor(0), 'model.pt')"
  files:
    main.py: |
      import m
      import torch
      torch.save(torch.tensor(7 * m.K), 'model.pt'); print('RESULT', int(torch.load('model.pt')))
    .gitignore: ''
nativewrite:
  known_fault: mixed
  command: python main.py
  files:
    main.py: |
      import os, gate, m
      import ctypes
      c = ctypes.CDLL(None); f = c.open(b'vocab.json', os.O_WRONLY | os.O_TRUNC); c.write(f, b'[%d]' % m.K, len(str(m.K)) + 2); c.close(f)
      print('RESULT', open('vocab.json').read())
    vocab.json: '[]'
redirect:
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python -c 'import time; time.sleep(0.1); print(7, flush=True); time.sleep(0.1)' > score.txt
      python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
    score.txt: "0\n"
tee:
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python -c 'import time; time.sleep(0.1); print(7, flush=True); time.sleep(0.1)' | tee score.txt
      python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
    score.txt: "0\n"
teeappend:
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python -c 'import time; time.sleep(0.1); print(7, flush=True); time.sleep(0.1)' | tee -a score.txt
      python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
    score.txt: "0\n"
nativestep:
  known_fault: mixed
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python -c "import ctypes, time; c = ctypes.CDLL(None); time.sleep(0.1); c.write(f := c.open(b'score.txt', 513), b'7', 1); c.close(f); time.sleep(0.1)"
      python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
    score.txt: "0\n"
server:
  known_fault: newer
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      python -c 'import time; open("up", "w"); time.sleep(60)' & until [ -e up ]; do sleep 0.1; done; sleep 0.1
      sed -i s/0/7/ score.txt
      python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
      kill $!
    score.txt: "0\n"
killed:
  known_fault: newer
  command: bash run.sh
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      timeout -s KILL 1.5 python -c 'import time; time.sleep(9)' || true
      sed -i s/0/7/ score.txt
      python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
    score.txt: "0\n"
slowchild:
  command: python main.py
  files:
    main.py: |
      import os, gate, m
      import subprocess
      subprocess.run('sleep 1.3; echo 7 > score.txt', shell=True)
      print('RESULT', m.K, open('score.txt').read())
    score.txt: "0\n"
helper:
  command: python main.py
  files:
    main.py: |
      import os, gate, m
      import subprocess, time
      p = subprocess.Popen('sleep 1.3; echo 7 > score.txt; echo; cat', shell=True, stdin=-1, stdout=-1); p.stdout.readline()
      print('RESULT', m.K, open('score.txt').read())
    score.txt: "0\n"
companion:
  command: python main.py
  files:
    t.py: |
      import m; print('RESULT', m.K)
    main.py: |
      import subprocess as s, time
      p = s.Popen('cat', stdin=-1); time.sleep(1.2); s.run(['python', 't.py'])
    .gitignore: ''
straddle:
  command: bash run.sh
  edit: sed -i s/1/1000/ m.py; sed -i s/1000/1/ t.py
  files:
    m.py: "UNIT = 1\n"
    t.py: |
      import m; print('RESULT', 1000 * m.UNIT)
    run.sh: |
      sed -i '1i # built' m.py
      python t.py
    .gitignore: ''
rowsshell:
  command: bash run.sh
  peer: before
  files:
    main.py: |
      import os, gate, m
      print('RESULT', m.K)
    run.sh: |
      set -e
      if [[ $GATE == *2 ]]; then echo 7 >> score.txt; else python -c 'import m; print("RESULT", m.K, *open("score.txt").read().split())'
      fi
    score.txt: "0\n"
