"""Sends mail without a queue or a log, on connections that stay open, until it is ended. Argument: their number."""

import os
import smtplib
import ssl
import sys
from email.message import EmailMessage
from threading import Thread


def send(context: ssl.SSLContext) -> None:
    """Log in once, and send one mail after the other."""
    with smtplib.SMTP("localhost", int(os.environ["JOBRUNNER_SMTP_PORT"]), local_hostname="example.org") as smtp:
        smtp.starttls(context=context)
        smtp.login("bench", "bench")
        while True:
            message = EmailMessage()
            message["From"] = "news@example.org"
            message["To"] = "reader@example.org"
            message["Subject"] = "News"
            message.set_content(os.environ["BENCH_TEXT"])
            smtp.send_message(message)


if __name__ == "__main__":
    shared = ssl.create_default_context()
    for _ in range(int(sys.argv[1])):
        Thread(target=send, args=[shared]).start()
