# Generated from Procfile by `vagga import`. You can edit this file freely.
# `vagga up` runs all processes. Each gets its own PORT environment variable, as with foreman.
containers:
  python:
    setup:
    - !Debian trixie
    - !Install [python3]
    - !PipConfig { dependencies: true }
    - !Py3Requirements requirements.txt
    environ: { LANG: C.UTF-8, PYTHONDONTWRITEBYTECODE: 1, PYTHONUNBUFFERED: 1 }
    auto-clean: true
    environ-file: /work/.env
commands:
  up: !Supervise
    description: Run the processes of Procfile
    mode: keep-running
    children:
      web: !Command
        container: python
        run: "gunicorn app:main --bind 127.0.0.1:$PORT"
        environ: { PORT: 5000 }
      worker: !Command { container: python, run: "python3 worker.py", environ: { PORT: 5100 } }
  release: !Command { container: python, run: "python3 manage.py migrate" }
  py: !Command { description: "Run Python", container: python, run: [python3] }
  test: !Command { description: "Run the tests", container: python, run: [python3, "-m", unittest] }
