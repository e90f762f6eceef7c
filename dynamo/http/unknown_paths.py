"""The 404 page for a path that has no route, which lists the routes that people usually look for.

The page must remain `text/html`: clients use that to distinguish it from a missing key.
"""

from typing import Final

from dynamo.http.reply import html_status_reply

_COMMON_ROUTES: Final = """
<pre>
No route matches this path. The most common routes are:

  /buckets/BUCKET/keys/KEY           GET, PUT or DELETE a value
  /buckets/BUCKET/keys/KEY/versions  GET, PUT or DELETE with a context, as JSON
  /buckets/BUCKET/keys?keys=true     list the keys in a bucket
  /buckets?buckets=true              list the buckets
  /ping                              liveness check
  /ready                             readiness check
  /admin/health                      cluster health
  /admin/members                     nodes and their status
  /admin/ring                        ring ownership
  /metrics                           Prometheus metrics
  /console                           web console
  /openapi.json                      all routes
</pre>
"""

UNKNOWN_PATH: Final = html_status_reply(404, details=_COMMON_ROUTES)
