"""A worker that mails each invoice. Start any number of copies with `python mailer.py`.

The invoices are a job queue, so a slow or failing mail delays no others. After five attempts, an invoice goes to
the topic `invoices.dead`. A mail may be sent twice if its worker is killed.
"""

import sys

from shop import Invoice, cluster, invoices

from streamlog import Job


def send_mail(job: Job[str, Invoice]) -> None:
    """Simulate a mail server that defers the first attempt for a large invoice."""
    invoice = job.value
    if invoice.cents > 2_000 and job.delivery_count == 1:
        raise TimeoutError("the mail server did not respond")
    sys.stdout.write(f"mailed the invoice for order {invoice.order_id}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    with cluster:
        jobs = cluster.share_group("mailers", [invoices], dead_letters="invoices.dead")
        jobs.run(send_mail, workers=8, backoff="20ms")
