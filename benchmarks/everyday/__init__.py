"""Small operations in a shared directory, compared with SQLite, a bare socket server and another version."""
