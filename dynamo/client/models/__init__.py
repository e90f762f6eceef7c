"""Typed values. Results that were pickled by 0.7.0 or 0.8.0 look for `ModelFormat` here."""

from dynamo.client.models.formats import ModelFormat as ModelFormat
