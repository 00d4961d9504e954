"""The handlers of Kafka requests, and the dispatcher that authorizes and runs them."""
