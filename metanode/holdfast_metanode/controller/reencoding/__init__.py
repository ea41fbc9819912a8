"""The leader's jobs that carry out changes of redundancy."""
