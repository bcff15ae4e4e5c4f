"""Partition logs on disk, in Apache Kafka's formats. This package uses blocking file I/O and no trio.

partition_log                      the log of one replica
log_start                          the log start offset, and the deletion of the segments before it
log_validator                      validation of batches before the leader appends them
log_loader, power_cuts             recovery after a crash or a power cut
segments, segment, log_file        the segment files
segment_indexes, index             their indexes
batch_scan, checksums              the verification of batches, and of all other files
segment_copy                       the replacement of a damaged segment
producer_snapshots, log_directory  the other files in a log's directory
"""
