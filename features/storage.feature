@storage
Feature: Files on NFS
  P7: files persist on NFS: no loss of information, the same content whichever replica answers. P8: the network of the
  cluster is isolated from other systems. P12: what is configured survives a reboot. P14: no confirmed write is lost.

  Rule: The export is for the Kubernetes nodes, and for no other machine

    @acceptance @P7
    Scenario: A node sees the export
      When a node asks the NFS server what it exports
      Then the declared directory is exported to every Kubernetes node

    @acceptance @P8
    Scenario: The export is for the Kubernetes nodes only
      When a node asks the NFS server what it exports
      Then nothing is exported to any other machine

    @acceptance @P8
    Scenario: Machines of the database's network do not reach the NFS server
      When a machine of the database's network asks the NFS server what it exports
      Then it gets no answer

    @acceptance @P12
    Scenario: The file server starts with its machine
      Given the machine of the file server
      Then the service of each of them runs, and starts at boot

  Rule: Whoever writes, everybody reads

    @acceptance @P7
    Scenario: A file that one worker writes is read on all
      Given the site's files mounted on every worker
      When one worker writes a file and closes it
      Then every worker reads what was written

    @acceptance @P7
    Scenario: Owners and modes are the same everywhere
      Given the site's files mounted on every worker
      When one worker writes files of different owners and modes
      Then every worker sees these owners and modes

  Rule: What was acknowledged is not lost, and what waits goes on

    @acceptance @P7 @P14
    Scenario: What is acknowledged is on the server's disk
      Given the site's files mounted on every worker
      When one worker writes a file and has it synced
      Then nothing of that file is left in the server's memory only

    @drill @power_cut @P7 @core
    Scenario: The file server loses its power while a worker writes
      Given visitors and editors at work
      When the file server loses its power for half a minute
      Then the files are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
