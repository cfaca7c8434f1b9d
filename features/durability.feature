@database
Feature: Confirmed writes are on disk
  P14: no confirmed write is lost in any power cut. NDB confirms from memory, so WordPress waits until the data nodes have
  saved a write. That holds only if each disk saves what it reports as saved. A lost write in any drill refutes P14.

  Rule: Nothing leaves WordPress before its writes are on disk

    @acceptance @P14
    Scenario: Every replica confirms a write only when it is on disk
      Then each replica waits for two checkpoints after a write

    @disruptive @P14
    Scenario: Editors wait for a data node's disk, and readers do not
      When the disk of a data node stalls while each replica has an editor and a reader
      Then each editor waits for that disk
      And each reader is served meanwhile

  Rule: What is reported as saved is saved

    @acceptance @P14
    Scenario: No disk ignores flushes
      Given all declared machines
      Then the virtual disks of each of them pass flushes on
      And the file systems and exports of each of them send flushes

    @acceptance @P14
    Scenario: The data nodes save their log, and restart from the newest one
      Then no setting of a data node defeats its checkpoints
