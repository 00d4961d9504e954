"""What both planners use: inputs, outputs, expressions over rows and the state of aggregates."""
