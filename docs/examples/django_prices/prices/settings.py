"""The settings of the application. Its test gives the cache an address."""

SECRET_KEY = "only for this example"
INSTALLED_APPS = ["prices"]
ROOT_URLCONF = "prices.views"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
