"""Consumer group logic: members, generations, assignments, offsets and their stored format."""
