FROM debian:trixie-slim
RUN apt-get update && apt-get install -y --no-install-recommends \
    python-is-python3 python3-django python3-dj-database-url python3-psycopg python3-rq gunicorn
ENV DJANGO_SETTINGS_MODULE=shop.settings PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
WORKDIR /app
COPY manage.py .
COPY shop shop
