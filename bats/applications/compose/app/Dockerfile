FROM REGISTRY/app:python
WORKDIR /app
COPY . .
USER nobody
EXPOSE 8000
CMD ["python3", "notes.py", "web"]
