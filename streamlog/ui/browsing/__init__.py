"""Read records and run SQL for the console's pages, without joining a group or committing offsets."""
