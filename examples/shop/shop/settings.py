"""Django and Celery settings. The three clients get an address and nothing that is specific to Larder."""

import os

CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": os.environ.get("CACHE_URL", "redis://localhost:6379"),
    }
}

CELERY_BROKER_URL = os.environ.get("BROKER_URL", "amqp://localhost:5672")

STORAGES = {
    "default": {
        "BACKEND": "storages.backends.s3.S3Storage",
        "OPTIONS": {
            "bucket_name": "shop",
            # `larder keys add` prints these variables.
            "endpoint_url": os.environ["AWS_ENDPOINT_URL"],
            "access_key": os.environ["AWS_ACCESS_KEY_ID"],
            "secret_key": os.environ["AWS_SECRET_ACCESS_KEY"],
        },
    }
}

ROOT_URLCONF = "shop.urls"

# For development only.
DEBUG = True
SECRET_KEY = "not-a-secret"
