@site
Feature: Backups that can be restored
  M3: periodic backups to outside systems, and recovery from them. A backup counts when it was restored.

  Rule: Backups are made without anybody's help

    @acceptance @M3
    Scenario: The site has backups on another device, unless its owner chose none
      Given an environment with backups or with the choice to go without
      And an environment with backups
      Then the repository is on none of the site's machines, hosts and NAS

    @acceptance @M3
    Scenario: Backups are declared as in the environment
      Given an environment with backups
      Then a build would change nothing about the backups of the site

    @acceptance @M3
    Scenario: Every machine has a backup job
      Given an environment with backups of its machines
      Then an enabled backup job of the hypervisor contains each machine
      And a build would change nothing about the backups of the machines

    @acceptance @M3
    Scenario: The last backup has succeeded
      Given an environment with backups
      Then the last backup has succeeded, and the repository has a recent one

    @acceptance @M3
    Scenario: The backups of the machines go on
      Given an environment with backups of its machines
      Then no machine's newest backup is older than its schedule allows

  Rule: The site comes back from its backup alone

    @disruptive @restore_test @M3
    Scenario: One new machine opens the site from its newest backup
      Given an environment with backups
      When the newest backup is restored on one new machine that cannot reach the target
      Then its ten newest pages and uploads open there

  Rule: A lost machine comes back from its backup

    @disruptive @M3
    Scenario: A machine boots from its backup
      Given an environment with backups of its machines
      When a machine is backed up and restored as another one without network
      Then its file systems were frozen for the backup
      And the restored machine boots
