"""The site gateway: the process that links a cluster with other sites."""
