secrets: {DB_PASSWORD: "v2:00"}
run: {web: [gunicorn, --bind, "0.0.0.0:8000", shop.wsgi]}
jobs: [web python manage.py migrate]
instances: {web: 2}
