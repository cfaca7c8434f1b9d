@storage
Feature: The site's files on a NAS
  M5: whichever machine or host is lost, shoppers and editors go on within 15 s, and no confirmed order, post or upload is
  lost. The replicas mount the NAS themselves, so no machine has to be restarted first. P7: files persist on NFS.

  Rule: The site and its backups use one folder of the NAS

    @acceptance @P7 @M5
    Scenario: The replicas and the file server mount the target's own folder
      Then the site's volume is a folder on the NAS with the marker of this target
      And the file server has that folder mounted, and serves no files itself

  Rule: No machine is on the way to the files

    @drill @power_cut @P7 @M5 @core
    Scenario: Visitors and editors do not notice the loss of the file server
      Given visitors and editors at work
      When the file server loses its power for half a minute
      Then visitors are served again within the time that the target's timers allow
      And shoppers and editors go on within 15 s

    @drill @power_cut @M5 @core
    Scenario: Shoppers and editors outlive each host
      Given visitors and editors at work
      When one of several hypervisors is lost
      Then shoppers and editors go on within 15 s
      And no acknowledged write is lost, doubled or changed

  Rule: A NAS that comes back is waited for

    @drill @P7
    Scenario: The workers cannot reach the NAS for half a minute
      Given visitors and editors at work
      When the workers cannot reach the NAS for half a minute
      Then visitors are served again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself
