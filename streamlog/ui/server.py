"""The Flask application: access control, security headers and error pages.

Invariants:
 1. A request must name a loopback host, which defeats DNS rebinding, and no other origin.
 2. Everything except the static files requires the token. The first visit exchanges it for a cookie.
 3. Only POST changes anything. It also requires the form token, because browsers send cookies to all ports
    of a host and treat those as one site.
 4. Pages load nothing from other origins, and have no inline scripts or styles.
"""

from hmac import compare_digest
from typing import Any, Final

from flask import Flask, Response, redirect, render_template, request
from jinja2 import StrictUndefined
from werkzeug.exceptions import Forbidden, HTTPException, RequestEntityTooLarge

from streamlog import errors
from streamlog.client.services.staleness import check_directory
from streamlog.connectors import without_passwords
from streamlog.runtime import ERROR, Logger
from streamlog.runtime.http_server import foreign_request_problem
from streamlog.ui import formatting
from streamlog.ui.shown_topics import secret_of
from streamlog.ui.site import Site
from streamlog.ui.views import BLUEPRINTS, pages

FORM_BYTES_MAX: Final = 8_000_000
HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_FILTERS: Final = ("number", "compact", "size", "duration", "count_of", "timestamp", "time_of_day", "visible")


def create_application(site: Site) -> Flask:
    """Create the WSGI application of a console."""
    application = Flask("streamlog.ui")
    application.config.update(MAX_CONTENT_LENGTH=FORM_BYTES_MAX, MAX_FORM_MEMORY_SIZE=FORM_BYTES_MAX)
    application.extensions["streamlog"] = site
    application.jinja_options = {
        "trim_blocks": True,
        "lstrip_blocks": True,
        "undefined": StrictUndefined,
        "bytecode_cache": pages.COMPILED_TEMPLATES,
    }
    application.jinja_env.filters.update({name: getattr(formatting, name) for name in _FILTERS})
    application.jinja_env.filters["redacted"] = without_passwords
    application.jinja_env.globals.update(
        site=site, url=pages.url, here=pages.here, form_token=pages.form_token
    )
    application.before_request(_authorize)
    application.after_request(_secure)
    application.register_error_handler(Exception, _error_page)
    for blueprint in BLUEPRINTS:
        application.register_blueprint(blueprint)
    return application


def _is(given: str | None, token: str) -> bool:
    return given is not None and compare_digest(given.encode(errors="replace"), token.encode())


def _authorize() -> Any:
    """Return a response instead of the requested page, or None to continue."""
    site = pages.current_site()
    if problem := foreign_request_problem(request.environ):
        return Response(f"The console {problem}.\n", 400, mimetype="text/plain")
    if request.endpoint == "static":
        return None
    has_token = _is(request.args.get("token"), site.token)
    if not has_token and not _is(request.cookies.get(_cookie_name()), site.token):
        message = "Open the address that the console printed when it started. It ends with ?token=."
        return _message_page(403, "Token required", message)
    if request.method == "POST" and not _is(secret_of(pages.sent_form_token()), site.form_token):
        raise Forbidden("The form has expired. Reload the page and try again.")
    if has_token and request.method == "GET" and request.headers.get("Sec-Fetch-Mode") == "navigate":
        # Remove the token from the address bar. A browser withholds a strict cookie from a redirect that
        # another site started, such as a notebook, but sends it when a page of this site refreshes.
        if request.headers.get("Sec-Fetch-Site") == "cross-site":
            response = _message_page(200, "Opening the console", "")
            response.headers["Refresh"] = f"0; url={pages.here()}"
            return response
        return redirect(pages.here(), 303)
    if site.cluster.closed:
        return _message_page(503, "The cluster is closed", "The program that opened it has closed it.")
    check_directory(site.cluster)
    return None


def _cookie_name() -> str:
    return f"streamlog-{request.environ['SERVER_PORT']}"


def _secure(response: Response) -> Response:
    response.headers.update(HEADERS)
    if request.endpoint != "static":
        response.headers["Cache-Control"] = "no-store"
    token = pages.current_site().token
    if _is(request.args.get("token"), token):
        response.set_cookie(_cookie_name(), token, httponly=True, samesite="Strict")
    return response


def _message_page(status: int, title: str, message: str) -> Response:
    """Return a page that reveals nothing about the cluster."""
    if request.path.endswith(".json"):
        return pages.json_response({"error": f"{title}. {message}"}, status)
    return Response(render_template("message.html", title=title, message=message), status)


def _explain(error: Exception) -> tuple[int, str, str]:
    """Return the status code, title and message for an error."""
    if isinstance(error, RequestEntityTooLarge):
        return 413, "Too large", f"A form can hold at most {formatting.size(FORM_BYTES_MAX)}."
    if isinstance(error, HTTPException):
        return error.code or 500, error.name.capitalize(), error.description or ""
    if isinstance(error, (errors.UnknownTopicOrPartitionError, errors.SchemaNotFoundError)):
        return 404, "Not found", str(error)
    if isinstance(error, errors.StaleDirectoryError):
        advice = "Restart the console to see what is there now. Until then it shows and changes nothing."
        return 503, "The directory was deleted or replaced", f"{error}. {advice}"
    if isinstance(error, errors.StreamlogError):
        if error.retriable or isinstance(error, (OSError, errors.ClosedError)):
            return 503, "The cluster is unavailable", str(error)
        return 400, "That did not work", str(error)
    Logger().log(ERROR, "the console could not show %s", request.path, exc_info=error)
    return 500, "Internal error", f"{type(error).__name__}: {error}. The program's log has the details."


def _error_page(error: Exception) -> Response:
    status, title, message = _explain(error)
    message = formatting.visible(without_passwords(message), 2_000)
    if pages.is_scripted() and request.method == "POST":
        return pages.json_response({"error": message})  # the script shows it without leaving the form
    if request.path.endswith(".json") or status in (413, 500):
        return _message_page(status, title, message)
    frame: dict[str, Any] = {"badges": {}} if isinstance(error, errors.StaleDirectoryError) else {}
    is_live = status == 503 and request.method == "GET"
    response = pages.render("error.html", {"title": title, "message": message}, is_live=is_live, **frame)
    response.status_code = 200 if pages.is_scripted() else status
    return response
