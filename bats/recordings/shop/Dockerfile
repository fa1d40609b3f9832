FROM scratch AS store
COPY shop /shop

FROM store AS app
COPY version /version
COPY .env /built.env
