"""The version; the build of the distribution `dynamo-kv` reads it from here."""

VERSION = "0.15.0"
