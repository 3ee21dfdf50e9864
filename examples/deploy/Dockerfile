FROM python:3.15-slim
WORKDIR /srv/shop
COPY requirements.txt .
RUN pip install --no-cache-dir --requirement requirements.txt
# All but what .dockerignore lists.
COPY . .
USER 1000
# A missing ECHOMQ_URL is an error, not a reason to start the embedded server.
ENV ECHOMQ_EMBEDDED=0 PYTHONUNBUFFERED=1
# Use the time zones of the Python package tzdata, which are usually newer than the base image's.
ENV PYTHONTZPATH=""
# A list, so that no shell stands between the worker and SIGTERM.
CMD ["echomq", "worker", "tasks:mq"]
