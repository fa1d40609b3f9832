FROM base AS front
WORKDIR /front
COPY package.json package-lock.json ./
RUN npm ci --offline --cache /packages/npm --no-audit --no-fund
RUN echo 'import "react-dom/client"' | node_modules/.bin/esbuild --bundle --outfile=bundle.js

FROM base AS web
WORKDIR /app
COPY requirements.txt .
RUN python3 -m venv /venv && /venv/bin/pip install --no-index --find-links /packages/wheels -r requirements.txt
RUN /venv/bin/django-admin startproject shop .
COPY --from=front /front /front
COPY . .
CMD ["/venv/bin/gunicorn", "shop.wsgi"]
