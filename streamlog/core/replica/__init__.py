"""Replication logic for one partition: offsets, leader epochs, the ISR and the high watermark."""
