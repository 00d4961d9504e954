x-shop: &shop
  image: shop
  restart: always
  environment:
    SHOP_DATA: /data/shop
  volumes:
    - data:/data

services:
  web:
    <<: *shop
    command: uvicorn web:app --host 0.0.0.0
    ports:
      - 127.0.0.1:8000:8000
  billing:
    <<: *shop
    command: python billing.py

volumes:
  data:
