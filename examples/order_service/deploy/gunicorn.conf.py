wsgi_app = "wsgi:app"
workers = 2
worker_class = "gevent"
preload_app = True
